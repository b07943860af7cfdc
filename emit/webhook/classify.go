package webhook

import (
	"context"
	"errors"
	"fmt"
	"io"
	"net/http"
	"net/url"
	"regexp"
	"strconv"
	"strings"
	"time"

	"penstock/emit/sink"
	"penstock/internal/delivery"
	"penstock/internal/expr"
	"penstock/internal/spec"
	"penstock/internal/untrusted"
)

const (
	// maxClassifiedBytes is the largest body that webhook.classify can read.
	maxClassifiedBytes = 256 << 10

	// A body that the expression does not need is read only to quote it and to reuse the connection, within these limits.
	drainedBytes = sink.BodyKept + untrusted.Lookahead
	drainTime    = time.Second
)

var (
	errBodyTooLarge   = fmt.Errorf("the body has more than %v", spec.Size(maxClassifiedBytes))
	errBodyIncomplete = errors.New("the body did not arrive in full")
)

// readResponse reads, describes and closes the body. cancel must end the request.
func (s *Sink) readResponse(resp *http.Response, cancel context.CancelFunc) (expr.Response, sink.Content) {
	defer resp.Body.Close()
	response := expr.Response{Status: resp.StatusCode, Header: resp.Header}
	contentType := resp.Header.Get("Content-Type")
	if resp.ContentLength == 0 {
		return response, sink.NewContent(contentType, 0)
	}

	// A body that cannot change the outcome gets little time.
	classified := s.classifier != nil && s.classifier.ReadsBody()
	limit := int64(maxClassifiedBytes + 1)
	if !classified {
		limit = drainedBytes
		timer := time.AfterFunc(drainTime, cancel)
		defer timer.Stop()
	}

	var err error
	body := &io.LimitedReader{R: resp.Body, N: limit}
	if isSuccess(resp.StatusCode) && s.classifier == nil && !s.quoteSuccess {
		_, err = io.Copy(io.Discard, body)
	} else {
		response.Body, err = io.ReadAll(body)
	}

	reachedLimit := body.N == 0
	if classified && err != nil {
		response.BodyErr = errBodyIncomplete // The text of err may quote the response.
	} else if classified && reachedLimit {
		response.BodyErr = errBodyTooLarge
	}

	if resp.ContentLength > 0 {
		return response, sink.NewContent(contentType, resp.ContentLength)
	}
	content := sink.NewContent(contentType, limit-body.N)
	content.AtLeast = err != nil || reachedLimit
	return response, content
}

// judge turns a response into the result of its attempt. ctx must not have the attempt's timeout, because a response that
// came just in time must still be classified.
func (s *Sink) judge(ctx context.Context, t *target, response expr.Response) sink.Result {
	result := sink.Result{Status: response.Status}
	if s.classifier == nil && isSuccess(response.Status) && !s.quoteSuccess {
		result.OK = true
		return result
	}

	result.RetryAfter = parseRetryAfter(response.Header, time.Now())
	class, cause, remark := s.classOf(ctx, t, response, t.usualClass(response, result.RetryAfter))
	result.Class, result.Cause = class, cause
	result.Reason = statusReason(response.Status) + remark

	// The next attempt may get a better credential.
	if class == delivery.ClassAuth && s.signIn != nil {
		s.credentials.Drop(t.credential)
	}

	if d := s.pool.dialer; d.forwards {
		result = d.proxy.forwarded(result)
	}

	if result.Class == delivery.ClassNone {
		result = sink.Result{OK: true, Status: response.Status}
	}

	// Only a test quotes the body of a success, because it may hold a token.
	if result.Status != 0 && (!result.OK || s.quoteSuccess) { // A proxy's own rejection has no status.
		result.Body = t.quote(response)
	}
	return result
}

var loginInURL = regexp.MustCompile(`//[^/]*@`)

// quote returns what consumers see of a response. For a redirect that is the host and path that it points to. The rest of
// the address often holds a session, and the body usually just repeats it.
func (t *target) quote(response expr.Response) untrusted.Text {
	location := response.Header.Get("Location")
	if !isRedirect(response.Status) || location == "" {
		return t.scrub(string(response.Body))
	}

	// Hide secrets before cutting, because only whole ones are recognized.
	location = t.scrub(location).For(true)
	if end := strings.IndexAny(location, "?#"); end >= 0 {
		location = location[:end]
	}
	location, _, _ = strings.Cut(loginInURL.ReplaceAllString(location, "//"), ";")

	// If the address was cut inside its login, the start of the password now stands where the port should be.
	if _, err := url.Parse(location); err != nil {
		return t.scrub("Location: not a valid URL")
	}

	sameHost := strings.HasPrefix(location, "/") && !strings.HasPrefix(location, "//")
	if own, err := url.Parse(t.url); err == nil && sameHost {
		location = own.Scheme + "://" + own.Host + location
	}
	return t.scrub("Location: " + location)
}

// classOf returns the class of a response, which is ClassNone for a success, its cause, and what to add to its reason.
func (s *Sink) classOf(
	ctx context.Context, t *target, response expr.Response, usual delivery.Class,
) (delivery.Class, delivery.Cause, string) {
	if s.signIn != nil && usual != delivery.ClassRateLimited {
		switch class := s.signIn.classOf(response); class {
		case delivery.ClassNone:
		case delivery.ClassAuth:
			// The sink has chosen the credential, so the events are not at fault, whatever the expression says.
			return class, delivery.CauseOther, ""
		default:
			usual = class
		}
	}
	if s.classifier == nil {
		return usual, delivery.CauseOther, ""
	}

	class, decided, err := s.evaluate(ctx, t, response)
	switch {
	case err != nil && usual == delivery.ClassNone:
		// The destination may have accepted the events, so they must neither count as delivered nor be resent for days.
		// It may also have throttled them, so the few scheduled replays still apply.
		return delivery.ClassPermanent, delivery.CauseUnclassified, ", but webhook.classify failed: " + err.Error()
	case err != nil:
		return usual, delivery.CauseOther, ", and webhook.classify failed: " + err.Error()
	case !decided || class == usual:
		return usual, delivery.CauseOther, ""
	}
	return class, delivery.CauseOther, ", which webhook.classify calls " + class.String()
}

// evaluate runs webhook.classify, after waiting for a turn so that large bodies cannot take the CPU from other channels.
func (s *Sink) evaluate(ctx context.Context, t *target, response expr.Response) (class delivery.Class, decided bool, err error) {
	if s.takeTurn != nil {
		endTurn, err := s.takeTurn(ctx)
		if err != nil {
			return delivery.ClassNone, false, errors.New("the attempt was cut off")
		}
		defer endTurn()
	}

	// The literal values of the spec stay as they are, because a header such as "X-Mode: error" would change the class.
	var secrets *untrusted.Scrubber
	response.Redact = func(text string) string {
		if secrets == nil {
			secrets = new(untrusted.Scrubber)
			t.addSecretsTo(secrets)
		}
		return secrets.Replace(text)
	}
	return s.classifier.Classify(response)
}

func isSuccess(status int) bool { return status >= 200 && status < 300 }

func isRedirect(status int) bool { return status >= 300 && status < 400 }

// usualClass returns the class of a response by its status, which is ClassNone for a success. It implements the table in
// docs/reference/delivery-contract.md. Only an operator resends after a permanent failure, so whatever usually passes by
// itself must be transient. Unusual statuses are transient too, because a retry loses nothing.
func (t *target) usualClass(response expr.Response, retryAfter time.Duration) delivery.Class {
	status := response.Status
	noRoute := status == http.StatusNotFound || status == http.StatusMethodNotAllowed

	switch {
	case isSuccess(status):
		return delivery.ClassNone
	case status == http.StatusTooManyRequests:
		return delivery.ClassRateLimited
	case status == http.StatusForbidden && retryAfter > 0: // GitHub reports its secondary rate limit in this way.
		return delivery.ClassRateLimited
	case status == http.StatusUnauthorized, status == http.StatusForbidden:
		return delivery.ClassAuth
	case status == http.StatusRequestTimeout, status == http.StatusTooEarly, status == http.StatusLocked:
		return delivery.ClassTransient
	case status == http.StatusFound, status == http.StatusTemporaryRedirect:
		// Maintenance pages and login proxies redirect for a while. Other redirects need a new URL or a classify expression.
		return delivery.ClassTransient
	case status == http.StatusConflict && response.Header.Get("Retry-After") != "":
		// A bare 409 can mean "already done" as well as "in progress". The header settles that, even if its wait is zero.
		return delivery.ClassTransient
	case noRoute && t.spec.Path == "":
		// Every event goes to the same URL, so the route is missing, as during a deployment. With webhook.path, the response
		// is more likely about the resource that this event names.
		return delivery.ClassTransient
	case status >= 300 && status < 500:
		return delivery.ClassPermanent
	}
	return delivery.ClassTransient
}

func statusReason(status int) string {
	text := strconv.Itoa(status)
	if name := http.StatusText(status); name != "" {
		text += " " + name
	}
	if isRedirect(status) {
		text += " (redirects are not followed)"
	}
	return text
}
