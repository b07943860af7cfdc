package api

import (
	"context"
	"errors"
	"fmt"
	"net/http"
	"net/url"
	"slices"
	"strings"
	"time"

	"penstock/cluster/peer"
	"penstock/internal/cores"
	"penstock/node/access"
	"penstock/node/audit"
)

// guard is everything between a route and its handler, in this order: who asks and whether they may, what they ask, how much.
// Nothing of the body is read, and no place among those that are bounded is taken, before it is known who asks.
func (a *API) guard(r route) http.Handler {
	handle := r.handle
	if r.change {
		handle = a.accepted(handle)
	}
	return http.HandlerFunc(func(w http.ResponseWriter, q *http.Request) {
		actor, err := a.deps.Access.Identify(q)
		if err == nil || r.need.Public() {
			err = a.deps.Access.Allow(actor, r.need, r.channelOf(q))
		}
		if err != nil {
			a.refuse(w, q, r, actor, err)
			return
		}
		if err := r.checkQuery(q.URL.RawQuery); err != nil {
			closeUnread(w, q)
			badRequest(err.Error()).notCommitted().write(w)
			return
		}
		if r.change && r.body == 0 && hasBody(q) { // what it asks for would be passed over
			closeUnread(w, q)
			badRequest("this route takes no body: what it knows stands in its path and query").notCommitted().write(w)
			return
		}
		ctx := context.WithValue(q.Context(), actorKey{}, actor.Name)
		if !r.need.Public() {
			ctx = peer.WithGrant(ctx, a.deps.Access.Grant(actor, r.need, r.channelOf(q)))
		}
		channel := r.channelOf(q)
		still := func() error { return a.deps.Access.Allow(actor, r.need, channel) }
		if r.stream {
			w = &streamWriter{ResponseWriter: w, rc: http.NewResponseController(w), still: still}
		}
		// Whatever the handler computes is on this request's place; what it answers is written without one.
		ctx = cores.Begin(ctx, a.cores, actor.Name)
		defer cores.Leave(ctx)
		w = &offCore{ResponseWriter: w, ctx: ctx}
		// A copy: by the body of its own request the server tells whether the client is still sending, and then gives it time to read the answer.
		q = q.WithContext(context.WithValue(ctx, stillKey{}, still))
		a.bound(w, q, r)
		handle(w, q)
	})
}

// channelOf is the channel that a role is needed on.
func (r route) channelOf(q *http.Request) string {
	if c := q.PathValue("channel"); c != "" {
		return c
	}
	if len(r.need.Also) > 0 { // of dead letters with payload: of one channel, or of all of them
		return q.URL.Query().Get("channel")
	}
	return ""
}

type stillKey struct{}

// stillAllowed tells whether whoever asked may still have the answer, for one that is made a while after: a token may be gone by then.
func stillAllowed(ctx context.Context) error {
	if still, ok := ctx.Value(stillKey{}).(func() error); ok {
		return still()
	}
	return nil
}

type actorKey struct{}

// ActorOf says who asks, for the audit trail. It is known to every handler.
func ActorOf(r *http.Request) string {
	name, _ := r.Context().Value(actorKey{}).(string)
	return name
}

// refuse answers 401 or 403. The refusal of an act leaves a record when it is known who asked for it; whoever is nobody does not
// get to write to the trail, be it that there are no tokens at all.
func (a *API) refuse(w http.ResponseWriter, q *http.Request, r route, actor access.Actor, err error) {
	closeUnread(w, q)
	known := errors.Is(err, access.ErrForbidden)
	a.metrics.refused(known)
	a.deps.Logger.Debug("request refused", "route", r.pattern, "actor", actor.Name, "request", q.Header.Get(requestHeader), "remote", q.RemoteAddr, "error", err)
	if !known {
		w.Header().Set("WWW-Authenticate", `Bearer realm="penstock"`)
		unauthorized("this route needs " + r.need.String() + ": Authorization: Bearer TOKEN").write(w)
		return
	}
	if r.action != "" && actor.Token != "" {
		a.deps.Audit.Reject(q.Context(), audit.Act{Actor: actor.Name, Action: r.action, RequestID: q.Header.Get(requestHeader), Targets: pathTargets(q)}, "forbidden")
	}
	newProblem(http.StatusForbidden, kindForbidden, "not allowed", err.Error()).notCommitted().write(w)
}

func unauthorized(detail string) *problem {
	return newProblem(http.StatusUnauthorized, kindUnauthorized, "no valid token", detail).notCommitted()
}

// closeUnread ends the connection behind an answer to a request whose body is not read.
func closeUnread(w http.ResponseWriter, q *http.Request) {
	if q.ContentLength != 0 {
		w.Header().Set("Connection", "close")
	}
}

var (
	onOff = []string{"1", "0"}
	// choices are what the parameters without a free value may say. The first two are shown to who says something else.
	choices = map[string][]string{
		"detail": onOff, "discard": onOff, "dry_run": onOff, "force": onOff, "open": onOff, "stale": onOff,
		"order": {"newest", "oldest", ""}, "state": {"dead", "poison", ""},
	}
)

// checkQuery refuses what the route does not know: a parameter with a typing error in it must not be taken for none, and ?dry_run=true not for an act.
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
			return fmt.Errorf("query: %s is %.64q, want %s", name, list[0], strings.Join(choice[:2], " or "))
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
	return fmt.Errorf("query: unknown parameter %s; known: %s", strings.Join(unknown[:min(len(unknown), 10)], ", "), known)
}

// bound bounds the body in bytes and, unless accepted does, in time. The time of the answer is the server's, unless the limits have been raised since
// that was made.
func (a *API) bound(w http.ResponseWriter, q *http.Request, r route) {
	if now := a.Longest(); now > a.longest {
		_ = http.NewResponseController(w).SetWriteDeadline(time.Now().Add(now))
	}
	most := r.body
	if most == eventsBody {
		most = int64(a.config().Limits.BodyBytes) + maxWireExtra
	}
	q.Body = http.MaxBytesReader(w, q.Body, most)
	if !r.change && most > 0 && hasBody(q) {
		_ = http.NewResponseController(w).SetReadDeadline(time.Now().Add(a.config().Timeout))
	}
}

// hasBody tells whether there is anything to set a deadline for. Behind a request without a body the server reads on at once, to see whether the client
// is still there, and would take the deadline for its end: every later request of the connection would come with a context that is over.
func hasBody(q *http.Request) bool { return q.ContentLength != 0 }
