package api

import (
	"fmt"
	"log/slog"
	"net/http"
	"path"
	"runtime/debug"
	"strings"
	"time"

	"github.com/google/uuid"

	"penstock/client/apitype"
)

// anyPath is the pattern of the requests that have no route.
const anyPath = "/"

// newMux wraps every route in guard, so that no handler can be reached without the checks that its route declares.
func (a *API) newMux(routes []route) *http.ServeMux {
	mux, onlyRoutes := http.NewServeMux(), http.NewServeMux()
	for _, r := range routes {
		mux.Handle(r.pattern, a.guard(r))
		onlyRoutes.Handle(r.pattern, http.NotFoundHandler())
	}

	// This pattern matches every method, so mux can no longer tell 404 from 405. onlyRoutes lacks it, and still can.
	mux.HandleFunc(anyPath, func(w http.ResponseWriter, r *http.Request) {
		fallback, _ := onlyRoutes.Handler(r)
		noRoute(w, r, fallback)
	})
	return mux
}

// ServeHTTP gives the request an id, passes it through guard to its handler, and records metrics.
func (a *API) ServeHTTP(w http.ResponseWriter, r *http.Request) {
	a.drain.handlerBegins()
	defer a.drain.handlerEnds()

	// The id goes into the log and the audit trail, so the client's own is kept only if it is short and printable.
	id := r.Header[requestHeader]
	if len(id) == 0 || !plainID(id[0]) {
		id = []string{uuid.NewString()}
		r.Header[requestHeader] = id
	}
	w.Header()[requestHeader] = id[:1:1]

	if a.drain.announced.Load() {
		w.Header().Set("Connection", "close") // the client's next connection goes to another node
	}

	start := time.Now()
	rec := &statusRecorder{ResponseWriter: w, status: http.StatusOK}
	a.dispatch(rec, r)
	took := time.Since(start)

	// Metrics are labelled with the pattern instead of the path, so that clients can't create new series.
	route := r.Pattern
	if route == anyPath || route == "" {
		route = "other"
	}

	a.metrics.responded(route, rec.status, took)
	a.logResponse(r, route, rec.status, took)
}

// dispatch serves the request, and sets r.Pattern.
func (a *API) dispatch(w http.ResponseWriter, r *http.Request) {
	defer a.recovered(w, r)

	// The mux redirects a path such as /a//b to its clean form even if that has no route, and curl treats a redirect as a
	// success. Respond with 404 in that case.
	if p := r.URL.Path; !path.IsAbs(p) || path.Clean(p) != p {
		if _, pattern := a.mux.Handler(r); pattern == anyPath || pattern == "" {
			noRoute(w, r, http.NotFoundHandler())
			return
		}
	}

	a.mux.ServeHTTP(w, r)
}

// requestHeader carries the request's id, which also appears in the log and the audit trail.
const requestHeader = "X-Request-Id"

func plainID(id string) bool {
	return id != "" && len(id) <= 128 && !strings.ContainsFunc(id, func(c rune) bool { return c <= ' ' || c > '~' })
}

// recovered logs, counts and responds to a handler's panic, so that a bug does not look like a lost connection.
func (a *API) recovered(w http.ResponseWriter, q *http.Request) {
	p := recover()
	if p == nil {
		return
	}
	if p == http.ErrAbortHandler { //nolint:errorlint // same comparison as in net/http
		panic(p)
	}

	a.panics.Inc()
	a.logger.Error("a handler panicked: this is a bug", "route", q.Pattern, "request", q.Header.Get(requestHeader), "panic", fmt.Sprint(p), "stack", string(debug.Stack()))

	prob := newProblem(http.StatusInternalServerError, apitype.KindInternal, "internal error",
		"this is a bug; search the node's log for the request id")

	// The handler may have proposed its command before it panicked.
	if q.Method != http.MethodGet && q.Method != http.MethodHead {
		prob.Committed = "unknown"
	}

	closeUnread(w, q)
	prob.write(w)
}

// logResponse logs server errors other than 503 as warnings, at a limited rate, and all other responses at debug level.
func (a *API) logResponse(q *http.Request, route string, status int, took time.Duration) {
	level := slog.LevelDebug
	if status >= 500 && status != http.StatusServiceUnavailable && a.responses.Allow() {
		level = slog.LevelWarn
	}

	if !a.logger.Enabled(q.Context(), level) {
		return
	}
	a.logger.Log(q.Context(), level, "responded", "route", route, "status", status, "took", took.Round(time.Microsecond).String(),
		"request", q.Header.Get(requestHeader), "remote", q.RemoteAddr)
}

// noRoute returns 405 if the path exists with another method, and 404 otherwise.
func noRoute(w http.ResponseWriter, r *http.Request, fallback http.Handler) {
	probe := &statusProbe{header: make(http.Header)}
	fallback.ServeHTTP(probe, r)

	if probe.status == http.StatusMethodNotAllowed {
		w.Header().Set("Allow", probe.header.Get("Allow"))
		newProblem(http.StatusMethodNotAllowed, apitype.KindBadRequest, "method not allowed", "allowed: "+probe.header.Get("Allow")).notCommitted().write(w)
		return
	}
	newProblem(http.StatusNotFound, apitype.KindNoSuchRoute, "no such route", "see docs/reference/api.md for the routes").notCommitted().write(w)
}

// statusProbe records a response's status and headers, and discards its body.
type statusProbe struct {
	header http.Header
	status int
}

func (p *statusProbe) Header() http.Header         { return p.header }
func (p *statusProbe) Write(b []byte) (int, error) { return len(b), nil }
func (p *statusProbe) WriteHeader(code int)        { p.status = code }

type statusRecorder struct {
	http.ResponseWriter
	status  int
	problem *problem // nil after a success
}

func (s *statusRecorder) WriteHeader(code int) {
	s.status = code
	s.ResponseWriter.WriteHeader(code)
}

// Unwrap lets http.ResponseController reach the connection.
func (s *statusRecorder) Unwrap() http.ResponseWriter { return s.ResponseWriter }
