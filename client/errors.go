package client

import (
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"mime"
	"net/http"
	"strconv"
	"strings"
	"time"

	"penstock/client/apitype"
)

// Problem is a node's error response (RFC 9457). Errors from other servers are converted to one.
type Problem struct {
	apitype.Problem

	// RetryAfter is the value of the Retry-After header, or 0 if there is none.
	RetryAfter time.Duration `json:"-"`
	fromNode   bool          // sent by a Penstock node, not by a proxy
}

// Kind returns the problem's stable name, such as apitype.KindBadEvent. It is empty for errors from other servers.
func (p *Problem) Kind() string {
	if kind, ok := strings.CutPrefix(p.Type, apitype.ProblemPrefix); ok {
		return kind
	}
	return ""
}

// Is lets errors.Is find ErrConflict in the response to a request in which every event is a conflict.
func (p *Problem) Is(target error) bool {
	return target == ErrConflict && p.Kind() == apitype.KindReusedID
}

// Error returns the status, the kind and the detail.
func (p *Problem) Error() string {
	title := p.Kind()
	if title == "" {
		title = p.Title
	}

	s := fmt.Sprintf("%d %s", p.Status, title)
	if p.Detail != "" {
		s += ": " + p.Detail
	}
	if p.Hint != "" {
		s += "; " + p.Hint
	}
	return s
}

// UnknownError means that a write was sent and may or may not be committed. Send events again with the same ids.
// Other writes are not always safe to repeat: see [Client.StartJob] and [Client.Purge].
type UnknownError struct{ Err error }

// Error returns the cause, marked as an unknown outcome.
func (e *UnknownError) Error() string { return "outcome unknown: " + e.Err.Error() }

// Unwrap returns the cause.
func (e *UnknownError) Unwrap() error { return e.Err }

// NotCommittedError means that no request of a Producer has stored the event, and that none will.
type NotCommittedError struct{ Err error }

// Error returns the cause, marked as not committed.
func (e *NotCommittedError) Error() string { return "not committed: " + e.Err.Error() }

// Unwrap returns the cause: a *Problem, the error of a context, ErrConflict, ErrClosed, or a mistake in the event.
func (e *NotCommittedError) Unwrap() error { return e.Err }

var (
	// ErrConflict means that the channel has an event with this source and id that has other content, or that its
	// producer has cancelled. The event is not delivered, but the channel may have kept it as poison under another id.
	ErrConflict = errors.New("the channel has another event with this id")
	// ErrClosed means that the Producer was closed before the event had its outcome.
	ErrClosed = errors.New("the producer is closed")
)

// Unknown reports whether a write that failed with err may have been committed.
func Unknown(err error) bool {
	var u *UnknownError
	if errors.As(err, &u) {
		return true
	}

	var p *Problem
	return errors.As(err, &p) && (p.Kind() == apitype.KindUnknownOutcome || p.Committed == "unknown")
}

// Retryable reports whether retrying the request with the same ids may succeed. That is the case after an
// unknown outcome or a temporary failure: 429, 503, 507, or no node reached. It does not mean that a retry is harmless: see
// [UnknownError].
func Retryable(err error) bool {
	if Unknown(err) || errors.Is(err, errNotSent) {
		return true
	}

	var p *Problem
	if !errors.As(err, &p) {
		return false
	}
	switch p.Status {
	case http.StatusTooManyRequests, http.StatusServiceUnavailable, http.StatusInsufficientStorage:
		return true
	}
	return false
}

// RetryAfter returns the wait that the node asked for, or 0.
func RetryAfter(err error) time.Duration {
	var p *Problem
	if errors.As(err, &p) {
		return p.RetryAfter
	}
	return 0
}

// NotFound reports whether err is a node's 404.
func NotFound(err error) bool {
	var p *Problem
	return errors.As(err, &p) && p.Status == http.StatusNotFound
}

// Gone returns the index at which to continue when err is a 410. A read from there may get another 410.
func Gone(err error) (first uint64, ok bool) {
	var p *Problem
	if errors.As(err, &p) && p.Status == http.StatusGone {
		return p.First, true
	}
	return 0, false
}

// readProblem converts a non-2xx response to an error. A proxy's 5xx or 408 for a write is an unknown outcome.
func readProblem(resp *http.Response, write bool, token string) error {
	b, _ := io.ReadAll(io.LimitReader(resp.Body, 64<<10))

	p := &Problem{}
	media, _, _ := mime.ParseMediaType(resp.Header.Get("Content-Type"))
	if media == "application/problem+json" && json.Unmarshal(b, p) == nil && strings.HasPrefix(p.Type, apitype.ProblemPrefix) {
		p.fromNode = true
	} else {
		p.Problem = apitype.Problem{Title: http.StatusText(resp.StatusCode), Detail: firstLine(redactToken(string(b), token))}
	}

	p.Status = resp.StatusCode
	p.RetryAfter = parseRetryAfter(resp.Header.Get("Retry-After"))

	if write && !p.fromNode && (p.Status >= 500 || p.Status == http.StatusRequestTimeout) {
		return &UnknownError{Err: p}
	}
	return p
}

// minTokenFragment is the length of the shortest token fragment that is redacted.
const minTokenFragment = 8

// redactToken redacts the token from text that did not come from a node, because a proxy may quote the request. It matches
// fragments, since the proxy may also truncate the token or escape some of its characters.
func redactToken(text, token string) string {
	redacted := []byte(text)
	piece := min(len(token), minTokenFragment)
	for at := 0; at+piece <= len(text); at++ {
		if strings.Contains(token, text[at:at+piece]) {
			copy(redacted[at:], strings.Repeat("*", piece))
		}
	}
	return string(redacted)
}

// redactError redacts the token from an error of net/http, which may quote a malformed response.
func redactError(err error, token string) error {
	if text := redactToken(err.Error(), token); text != err.Error() {
		return errors.New(text)
	}
	return err
}

func firstLine(text string) string {
	line, _, _ := strings.Cut(strings.TrimSpace(text), "\n")
	return line[:min(len(line), 200)]
}

// parseRetryAfter reads seconds, which may have a fraction, or an HTTP date.
func parseRetryAfter(s string) time.Duration {
	if s == "" {
		return 0
	}
	if n, err := strconv.ParseFloat(s, 64); err == nil && n >= 0 && n < 1<<31 {
		return time.Duration(n * float64(time.Second))
	}
	if t, err := http.ParseTime(s); err == nil {
		return max(0, time.Until(t))
	}
	return 0
}

// AsProblem returns the node's response in err.
func AsProblem(err error) (*Problem, bool) {
	var p *Problem
	ok := errors.As(err, &p)
	return p, ok
}

func kindOf(err error) string {
	p, ok := AsProblem(err)
	if !ok {
		return ""
	}
	return p.Kind()
}
