package api

import (
	"errors"
	"fmt"
	"io"
	"net/http"
	"net/url"
	"slices"
	"strings"
	"time"

	"penstock/client/apitype"
	"penstock/internal/limit/cores"
	"penstock/internal/limit/unauthenticated"
)

// guard wraps a handler with the checks of its route: caller, query and size, in this order. It reads no body
// and takes no shared resource before the caller is authorized.
func (a *API) guard(r route) http.Handler {
	handle := r.handle.serve
	switch {
	case r.takes == fromWebhooks:
		// A drain neither rejects nor interrupts a webhook. The port stops bringing them instead (listen.Listener.Retire).
		handle = a.paced(handle, nil)
	case r.change:
		handle = a.accepted(handle)
	}

	return http.HandlerFunc(func(w http.ResponseWriter, q *http.Request) {
		ctx, err := a.authorize(q, r)
		caller := callerOf(ctx)

		// This is deferred before the first check, so that it sees the rejections of both guard and the handler.
		defer a.noteRejection(w, q, r, caller)

		// Release the caller from the CPU quota for unauthenticated requests if it has a valid credential, even one without
		// the role. On a node without tokens nobody has a credential, so any caller that a protected route lets in is released.
		if caller.Known() || (err == nil && !r.need.Public()) {
			unauthenticated.MarkAuthenticated(ctx)
		}
		if err != nil {
			a.reject(w, q, r, caller.Actor, err)
			return
		}

		if err := r.checkQuery(q.URL.RawQuery); err != nil {
			closeUnread(w, q)
			badRequest(err.Error()).notCommitted().write(w)
			return
		}

		// Reject a body that would otherwise be ignored silently.
		if r.body == 0 && hasBody(q) && !hasEmptyChunkedBody(w, q) {
			closeUnread(w, q)
			badRequest("this route takes no body: its parameters are in the path and the query").notCommitted().write(w)
			return
		}

		if r.stream {
			w = &streamWriter{ResponseWriter: w, rc: http.NewResponseController(w), still: caller.allowed}
		}

		// Heavy work in the handler takes one of a few CPU slots, so that Raft's heartbeats stay on time. offCore releases
		// the slot before the response is written, because a slow client would otherwise hold it.
		ctx = cores.Begin(ctx, a.cores, caller.Name)
		defer cores.Leave(ctx)
		w = &offCore{ResponseWriter: w, ctx: ctx}

		// Replace the body only in a copy: the server inspects the original to see if the client is still sending.
		q = q.WithContext(ctx)
		a.bound(w, q, r)
		handle(w, q)
	})
}

// emptyBodyWait is how long the node waits for the end of a chunked body on a route that takes none.
const emptyBodyWait = 250 * time.Millisecond

// hasEmptyChunkedBody reports whether the request has a chunked body without bytes, as some clients and proxies send.
func hasEmptyChunkedBody(w http.ResponseWriter, q *http.Request) bool {
	rc := http.NewResponseController(w)
	if q.ContentLength > 0 || rc.SetReadDeadline(time.Now().Add(emptyBodyWait)) != nil {
		return false
	}
	if n, err := q.Body.Read(make([]byte, 1)); n > 0 || !errors.Is(err, io.EOF) {
		return false
	}

	q.ContentLength = 0
	return rc.SetReadDeadline(time.Time{}) == nil
}

// closeUnread closes the connection after the response if the request has a body that will not be read.
func closeUnread(w http.ResponseWriter, q *http.Request) {
	if q.ContentLength != 0 {
		w.Header().Set("Connection", "close")
	}
}

var (
	onOff = []string{"1", "0", "true", "false"}
	// choices lists the values of enumerated parameters.
	choices = map[string][]string{
		"accepted":    onOff,
		"all_nodes":   onOff,
		"detail":      onOff,
		"discard":     onOff,
		"dry_run":     onOff,
		"events":      onOff,
		"force":       onOff,
		"only_failed": onOff,
		"open":        onOff,
		"stale":       onOff,
		"last":        {"15m", "1h", "24h", "7d", ""},
		"delivery":    append(apitype.SearchStates(), ""),
		"order":       {"newest", "oldest", ""},
		"state":       {"dead", "poison", "parked", "retrying", ""},
		"result":      {"success", "failure", "cancelled", "rejected", "timeout", "unknown", ""},
	}
)

// queryOf is r.URL.Query without the cost of a map if there is no query.
func queryOf(r *http.Request) url.Values {
	if r.URL.RawQuery == "" {
		return nil
	}
	return r.URL.Query()
}

// isOn reports whether a switch in the query is set. checkQuery has rejected all values but those of onOff.
func isOn(r *http.Request, name string) bool {
	value := queryOf(r).Get(name)
	return value == "1" || value == "true"
}

// checkQuery rejects unknown parameters and values, so that a typo such as ?dry_run=yes cannot cause a real change.
func (r route) checkQuery(raw string) error {
	if r.query == nil || raw == "" {
		return nil
	}

	values, err := url.ParseQuery(raw)
	if err != nil {
		return fmt.Errorf("query: %w", err)
	}

	var unknown []string
	for name, list := range values {
		choice, fixed := choices[name]
		switch {
		case !slices.Contains(r.query, name):
			unknown = append(unknown, fmt.Sprintf("%.64q", name))
		case len(list) > 1:
			return fmt.Errorf("query: %s is given %d times", name, len(list))
		case fixed && !slices.Contains(choice, list[0]):
			return fmt.Errorf("query: %s is %.64q, want %s", name, list[0], strings.TrimSuffix(strings.Join(choice, " or "), " or "))
		}
	}
	if len(unknown) == 0 {
		return nil
	}

	slices.Sort(unknown)
	known := "none"
	if len(r.query) > 0 {
		known = strings.Join(r.query, ", ")
	}
	return fmt.Errorf("query: unknown parameter %.256s; known: %s", strings.Join(unknown[:min(len(unknown), 10)], ", "), known)
}

// bound limits the size of the body, and the time to read it on routes that change nothing. It extends the
// server's write deadline if a reload has raised the limits.
func (a *API) bound(w http.ResponseWriter, q *http.Request, r route) {
	if longest := a.Longest(); longest > a.longest {
		_ = http.NewResponseController(w).SetWriteDeadline(time.Now().Add(longest))
	}

	maxBytes := r.body
	if maxBytes == eventsBody {
		maxBytes = int64(a.ingester.Limits().BodyBytes) + maxWireExtra
	}
	q.Body = http.MaxBytesReader(w, q.Body, maxBytes)

	if !r.change && hasBody(q) {
		_ = http.NewResponseController(w).SetReadDeadline(time.Now().Add(a.timeout()))
	}
}

// hasBody reports whether the request has a body. A request without one must not get a read deadline: the server
// already reads in the background, and would cancel every later request of the connection when that read times out.
func hasBody(q *http.Request) bool { return q.ContentLength != 0 }
