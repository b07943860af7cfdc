package api

import (
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"net/http"
	"os"
	"strconv"
	"strings"
	"time"

	"penstock/client/apitype"
	"penstock/cluster"
	"penstock/event"
)

// problem is an error on its way to the client.
type problem struct {
	apitype.Problem
	// fault is set where metrics and findings need more than the kind. Clients do not see it.
	fault fault
	// cause is the error behind an unknown outcome.
	cause error
}

// fault tells apart problems of the same kind.
type fault uint8

const (
	faultUnverified fault = iota + 1 // the token could not be checked
	faultUpload                      // the body arrived too slowly, or was cut off
	faultNoSpace                     // one of spaceReasons
	faultNoPassword                  // the sender of a webhook may be waiting for the Basic challenge
)

func (p *problem) dueTo(f fault) *problem {
	p.fault = f
	return p
}

func newProblem(status int, kind, title, detail string) *problem {
	return &problem{Problem: apitype.Problem{
		Type:   apitype.ProblemPrefix + kind,
		Title:  title,
		Status: status,
		Detail: detail,
	}}
}

// kind returns one of the constants such as apitype.KindConflict.
func (p *problem) kind() string { return strings.TrimPrefix(p.Type, apitype.ProblemPrefix) }

func (p *problem) retryAfter(d time.Duration) *problem {
	p.RetryAfterSeconds = max(1, int((d+time.Second-1)/time.Second))
	return p
}

func badRequest(detail string) *problem {
	return newProblem(http.StatusBadRequest, apitype.KindBadRequest, "bad request", detail)
}

// forSender adapts a problem to the inbound URL, where overload is a 503. Some senders retry only after a 5xx, and a
// proxy then tries another node.
func (p *problem) forSender() *problem {
	if p.Status == http.StatusTooManyRequests {
		p.Status = http.StatusServiceUnavailable
	}
	return p
}

// write sends the problem. Every 429 and 503 has a Retry-After (P8). Write errors are ignored, because they mean
// that the client is gone.
func (p *problem) write(w http.ResponseWriter) {
	if p.Status == http.StatusTooManyRequests || p.Status == http.StatusServiceUnavailable {
		p.RetryAfterSeconds = max(1, p.RetryAfterSeconds)
	}
	if recorder := recorderOf(w); recorder != nil {
		recorder.problem = p
	}

	h := w.Header()
	h.Set("Content-Type", "application/problem+json")
	h.Set("Cache-Control", "no-store")
	if p.RetryAfterSeconds > 0 {
		h.Set("Retry-After", strconv.Itoa(p.RetryAfterSeconds))
	}

	w.WriteHeader(p.Status)
	_ = json.NewEncoder(w).Encode(p)
}

// RejectConnection reports overload on a connection above the limit, and closes it.
func RejectConnection(w http.ResponseWriter, r *http.Request) {
	w.Header().Set("Connection", "close")
	p := newProblem(http.StatusTooManyRequests, apitype.KindOverloaded, "overloaded", "too many connections are open").notCommitted()
	if IsInbound(r) {
		p.forSender()
	}
	p.write(w)
}

// RejectHead responds to a request whose head exceeds a limit, and closes the connection. what names the things that the
// limit counts.
func RejectHead(w http.ResponseWriter, status int, what string, limit int64) {
	w.Header().Set("Connection", "close")
	p := newProblem(status, apitype.KindTooLarge, "too large", fmt.Sprintf("a request may have at most %d %s", limit, what))
	p.Limit = limit
	p.notCommitted().write(w)
}

// newEncoder returns a JSON encoder that does not escape HTML, because escaping would make a client's text up to six times
// as large.
func newEncoder(w io.Writer) *json.Encoder {
	e := json.NewEncoder(w)
	e.SetEscapeHTML(false)
	return e
}

// All responses share these values, so nothing may change their elements.
var (
	typeJSON = []string{"application/json"}
	noStore  = []string{"no-store"}
)

func setJSONHeaders(w http.ResponseWriter) {
	h := w.Header()
	h["Content-Type"] = typeJSON
	h["Cache-Control"] = noStore
}

func writeJSON(w http.ResponseWriter, v any) {
	setJSONHeaders(w)
	_ = newEncoder(w).Encode(v)
}

func (p *problem) notCommitted() *problem {
	p.Committed = "no"
	return p
}

// eventProblem converts an error of package event.
func eventProblem(err error) *problem {
	var e *event.Error
	if !errors.As(err, &e) {
		return bodyProblem(err).notCommitted()
	}

	status, kind, title := http.StatusBadRequest, apitype.KindBadEvent, "bad event"
	switch e.Kind {
	case event.TooLarge:
		status, kind, title = http.StatusRequestEntityTooLarge, apitype.KindTooLarge, "too large"
	case event.UnsupportedType, event.UnsupportedEncoding:
		status, kind, title = http.StatusUnsupportedMediaType, apitype.KindUnsupportedType, "unsupported media type"
	}

	p := newProblem(status, kind, title, err.Error()).notCommitted()
	p.Field, p.Limit = e.Field, e.Limit
	if e.Ordinal >= 0 {
		p.Ordinal = &e.Ordinal
	}
	if e.Byte >= 0 {
		p.Line, p.Column, p.Byte = e.Line, e.Column, &e.Byte
	}
	return p
}

// bodyProblem converts an error from reading the body.
func bodyProblem(err error) *problem {
	var tooLong *http.MaxBytesError
	switch {
	case errors.As(err, &tooLong):
		p := newProblem(http.StatusRequestEntityTooLarge, apitype.KindTooLarge, "too large",
			fmt.Sprintf("the body exceeds the limit of %d bytes", tooLong.Limit))
		p.Limit = tooLong.Limit
		return p
	case errors.Is(err, os.ErrDeadlineExceeded):
		return newProblem(http.StatusRequestTimeout, apitype.KindBadRequest, "body too slow", "the body did not arrive in time").dueTo(faultUpload)
	}
	return newProblem(http.StatusBadRequest, apitype.KindBadRequest, "body not read", err.Error()).dueTo(faultUpload)
}

// proposeProblem maps a proposal's error to its response: certainly not committed, or unknown, never in between (P7).
func (a *backend) proposeProblem(err error) *problem {
	var pe *cluster.ProposeError
	if !errors.As(err, &pe) || pe.Outcome == cluster.Unknown {
		return unknownOutcome(err)
	}

	p := newProblem(http.StatusServiceUnavailable, apitype.KindNotCommitted, "not committed", err.Error())
	switch pe.Reason {
	case cluster.ReasonNoLeader:
		p = newProblem(http.StatusServiceUnavailable, apitype.KindNoLeader, "no leader", err.Error())
	case cluster.ReasonOverloaded:
		p = newProblem(http.StatusTooManyRequests, apitype.KindOverloaded, "overloaded", err.Error())
	case cluster.ReasonShutdown:
		p = newProblem(http.StatusServiceUnavailable, apitype.KindShuttingDown, "shutting down", err.Error())
	case cluster.ReasonForbidden:
		return newProblem(http.StatusForbidden, apitype.KindForbidden, "not allowed", err.Error()).notCommitted()
	case cluster.ReasonTooLarge: // a retry cannot succeed
		return newProblem(http.StatusRequestEntityTooLarge, apitype.KindTooLarge, "too large", err.Error()).notCommitted()
	}

	p.Leader = a.cluster.Status().Leader
	return p.notCommitted().retryAfter(time.Second)
}

func unknownOutcome(err error) *problem {
	p := newProblem(http.StatusGatewayTimeout, apitype.KindUnknownOutcome, "unknown outcome",
		fmt.Sprintf("the request may or may not be committed; send it again with the same ids: %v", err)).retryAfter(time.Second)
	p.Committed = "unknown"
	p.cause = err
	return p
}

// This is the advice after an unknown outcome, for the requests that can do harm if they are simply sent again.
const (
	jobAdvice   = "the job may have started, and a second one would send its events again, so list the jobs before you retry the request"
	purgeAdvice = "events may have been discarded; repeat the request only with a cursor from its dry run or its previous step, " +
		"because without one it also discards newer events"
)

// unsafeToRepeat replaces the advice of an unknown outcome, and drops Retry-After, which would contradict it. It returns any other
// problem unchanged, including nil.
func (p *problem) unsafeToRepeat(advice string) *problem {
	if p != nil && p.cause != nil {
		p.Detail = advice + ": " + p.cause.Error()
		p.RetryAfterSeconds = 0
	}
	return p
}
