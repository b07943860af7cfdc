package api

import (
	"encoding/json"
	"errors"
	"fmt"
	"net/http"
	"os"
	"strconv"
	"time"

	"penstock/cluster"
	"penstock/event"
)

// problemPrefix makes a problem's stable type from its kind.
const problemPrefix = "urn:penstock:problem:"

// The kinds of problems. They are stable, because clients match on them.
const (
	kindBadEvent        = "bad-event"
	kindBadRequest      = "bad-request"
	kindTooLarge        = "too-large"
	kindUnsupportedType = "unsupported-media-type"
	kindNoSuchChannel   = "no-such-channel"
	kindNotFound        = "not-found"
	kindGone            = "gone"
	kindConflict        = "conflict"
	kindPrecondition    = "precondition-failed"
	kindUnauthorized    = "unauthorized"
	kindForbidden       = "forbidden"
	kindOverloaded      = "overloaded"
	kindQuota           = "quota-exceeded"
	kindNoLeader        = "no-leader"
	kindNotCommitted    = "not-committed"
	kindUnknownOutcome  = "unknown-outcome"
	kindStorageFull     = "storage-full"
	kindShuttingDown    = "shutting-down"
	kindNotReady        = "not-ready"
	kindInternal        = "internal"
)

// problem is an RFC 9457 problem. Extension members are omitted when empty.
type problem struct {
	Type   string `json:"type"`
	Title  string `json:"title"`
	Status int    `json:"status"`
	Detail string `json:"detail,omitempty"`

	// The number of a bad event, from 0, and its location in the decompressed body.
	Ordinal *int   `json:"ordinal,omitempty"`
	Line    int    `json:"line,omitempty"`
	Column  int    `json:"column,omitempty"`
	Byte    *int64 `json:"byte,omitempty"`
	Field   string `json:"field,omitempty"`
	Limit   int64  `json:"limit,omitempty"`

	// First is the first readable index, for the kind gone.
	First uint64 `json:"first,omitempty"`
	// Leader is the current leader, if known.
	Leader string `json:"leader,omitempty"`
	// RetryAfter is also sent as the header of that name, in whole seconds.
	RetryAfter int `json:"retry_after_seconds,omitempty"`
	// Committed is "no" or "unknown".
	Committed string `json:"committed,omitempty"`
}

func newProblem(status int, kind, title, detail string) *problem {
	return &problem{Type: problemPrefix + kind, Title: title, Status: status, Detail: detail}
}

func (p *problem) retryAfter(d time.Duration) *problem {
	p.RetryAfter = max(1, int((d+time.Second-1)/time.Second))
	return p
}

func badRequest(detail string) *problem {
	return newProblem(http.StatusBadRequest, kindBadRequest, "bad request", detail)
}

// write sends the problem. Every 429 and 503 has a Retry-After (P8). Write errors are ignored, because they mean
// that the client is gone.
func (p *problem) write(w http.ResponseWriter) {
	if p.Status == http.StatusTooManyRequests || p.Status == http.StatusServiceUnavailable {
		p.RetryAfter = max(1, p.RetryAfter)
	}
	h := w.Header()
	h.Set("Content-Type", "application/problem+json")
	h.Set("Cache-Control", "no-store")
	if p.RetryAfter > 0 {
		h.Set("Retry-After", strconv.Itoa(p.RetryAfter))
	}
	w.WriteHeader(p.Status)
	_ = json.NewEncoder(w).Encode(p)
}

// RefuseConnection answers 429 on a connection above the limit, and closes it.
func RefuseConnection(w http.ResponseWriter) {
	w.Header().Set("Connection", "close")
	newProblem(http.StatusTooManyRequests, kindOverloaded, "overloaded", "too many connections are open").notCommitted().write(w)
}

func setJSONHeaders(w http.ResponseWriter) {
	w.Header().Set("Content-Type", "application/json")
	w.Header().Set("Cache-Control", "no-store")
}

func writeJSON(w http.ResponseWriter, v any) {
	setJSONHeaders(w)
	_ = json.NewEncoder(w).Encode(v)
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
	status, kind, title := http.StatusBadRequest, kindBadEvent, "bad event"
	switch e.Kind {
	case event.TooLarge:
		status, kind, title = http.StatusRequestEntityTooLarge, kindTooLarge, "too large"
	case event.UnsupportedType, event.UnsupportedEncoding:
		status, kind, title = http.StatusUnsupportedMediaType, kindUnsupportedType, "unsupported media type"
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
		p := newProblem(http.StatusRequestEntityTooLarge, kindTooLarge, "too large",
			fmt.Sprintf("the body exceeds the limit of %d bytes", tooLong.Limit))
		p.Limit = tooLong.Limit
		return p
	case errors.Is(err, os.ErrDeadlineExceeded):
		return newProblem(http.StatusRequestTimeout, kindBadRequest, "body too slow", "the body did not arrive in time")
	}
	return newProblem(http.StatusBadRequest, kindBadRequest, "body not read", err.Error())
}

// proposeProblem maps a proposal's error to its answer: certainly not committed, or unknown, never in between (P7).
func (a *backend) proposeProblem(err error) *problem {
	var pe *cluster.ProposeError
	if !errors.As(err, &pe) || pe.Outcome == cluster.Unknown {
		return unknownOutcome(err)
	}
	p := newProblem(http.StatusServiceUnavailable, kindNotCommitted, "not committed", err.Error())
	switch pe.Reason {
	case cluster.ReasonNoLeader:
		p = newProblem(http.StatusServiceUnavailable, kindNoLeader, "no leader", err.Error())
	case cluster.ReasonOverloaded:
		p = newProblem(http.StatusTooManyRequests, kindOverloaded, "overloaded", err.Error())
	case cluster.ReasonShutdown:
		p = newProblem(http.StatusServiceUnavailable, kindShuttingDown, "shutting down", err.Error())
	case cluster.ReasonForbidden:
		return newProblem(http.StatusForbidden, kindForbidden, "not allowed", err.Error()).notCommitted()
	case cluster.ReasonTooLarge: // a retry cannot succeed
		return newProblem(http.StatusRequestEntityTooLarge, kindTooLarge, "too large", err.Error()).notCommitted()
	}
	p.Leader = a.deps.Cluster.Status().Leader
	return p.notCommitted().retryAfter(time.Second)
}

func unknownOutcome(err error) *problem {
	p := newProblem(http.StatusGatewayTimeout, kindUnknownOutcome, "unknown outcome",
		fmt.Sprintf("the request may or may not be committed; send it again with the same ids: %v", err)).retryAfter(time.Second)
	p.Committed = "unknown"
	return p
}
