package api

import (
	"context"
	"errors"
	"net/http"
	"slices"
	"strings"

	"penstock/client/apitype"
	"penstock/cluster/peer"
	"penstock/internal/browser"
	"penstock/node/access"
	"penstock/node/audit"
)

// caller is the authenticated sender of a request, with the requirement that its route checked.
type caller struct {
	access.Actor
	auth    *access.Authorizer
	need    access.Need
	channel string
}

type callerKey struct{}

// callerOf returns the caller that guard stored in the request's context.
func callerOf(ctx context.Context) *caller { return ctx.Value(callerKey{}).(*caller) }

// actorOf returns the caller's name for the audit trail.
func actorOf(r *http.Request) string { return callerOf(r.Context()).Name }

func (a *backend) whoami(r *http.Request) (apitype.Caller, *problem) {
	return a.access.Describe(callerOf(r.Context()).Actor), nil
}

// allowed checks the route's requirement against the current token file and time.
func (c *caller) allowed() error { return c.auth.Allow(c.Actor, c.need, c.channel) }

// stillAllowed checks again after a wait, during which the credential may have been revoked or have expired.
func stillAllowed(ctx context.Context) error { return callerOf(ctx).allowed() }

// authorize identifies the caller and checks the route's requirement. The returned context holds the caller even after an
// error. On success it also holds the grant for calls to other nodes.
func (a *API) authorize(q *http.Request, r route) (ctx context.Context, err error) {
	c := &caller{auth: a.access, need: r.need, channel: r.channelOf(q)}
	ctx = context.WithValue(q.Context(), callerKey{}, c)

	// A health check must not wait for the OIDC issuer.
	if r.need.Public() {
		c.Actor = c.auth.Recognize(q)
		return ctx, nil
	}

	// Browsers send a remembered password along with requests from any page, so only the routes for a producer's events
	// accept Basic auth.
	identify := c.auth.Identify
	if r.takes == fromProducers {
		identify = c.auth.IdentifyBasic
	}
	if c.Actor, err = identify(q); err != nil {
		return ctx, err
	}

	if err := c.allowed(); err != nil {
		return ctx, err
	}

	// The grant travels with a forwarded request in place of the token, so that the node that executes the request can
	// check the caller's roles again in its own token file.
	grant, err := c.auth.Grant(c.Actor, c.need, c.channel)
	return peer.WithGrant(ctx, grant), err
}

// channelOf returns the channel on which the route requires its role.
func (r route) channelOf(q *http.Request) string {
	if c := q.PathValue("channel"); c != "" {
		return c
	}

	// An export of dead letters covers all channels, unless the query names one.
	if len(r.need.Also) > 0 && slices.Contains(r.query, "channel") {
		return q.URL.Query().Get("channel")
	}
	return ""
}

// reject responds to a request that has failed authorize. Only known callers leave an audit record, because anyone
// else could flood the trail.
func (a *API) reject(w http.ResponseWriter, q *http.Request, r route, actor access.Actor, err error) {
	closeUnread(w, q)

	id := q.Header.Get(requestHeader)
	a.logger.Debug("request rejected", "route", r.pattern, "actor", actor.Name, "request", id, "remote", q.RemoteAddr, "error", err)

	switch {
	case errors.Is(err, access.ErrForbidden):
		if r.action != "" && actor.Known() {
			a.auditor.Reject(q.Context(), audit.Action{
				Actor:     actor.Name,
				Name:      r.action,
				RequestID: id,
				Targets:   pathTargets(q),
			}, "forbidden")
		}
		notAllowed(err).write(w)
	case errors.Is(err, access.ErrUnavailable):
		newProblem(http.StatusServiceUnavailable, apitype.KindNotReady, "token not verified", err.Error()).dueTo(faultUnverified).notCommitted().write(w)
	default:
		w.Header().Set("WWW-Authenticate", `Bearer realm="penstock"`)

		// Don't offer Basic authentication to a browser, which would ask its user for a password.
		if r.takes == fromProducers && !browser.Sent(q) {
			w.Header().Add("WWW-Authenticate", `Basic realm="penstock"`)
		}

		detail := "this route requires " + r.need.String() + ": send Authorization: Bearer TOKEN"
		if q.Header.Get("Authorization") != "" {
			detail = "this node does not know the token"
		}
		if reason, ok := strings.CutPrefix(err.Error(), access.ErrUnknown.Error()+": "); ok {
			detail = reason
		}

		unauthorized(detail).write(w)
	}
}

func unauthorized(detail string) *problem {
	return newProblem(http.StatusUnauthorized, apitype.KindUnauthorized, "no valid token", detail).notCommitted()
}

func notAllowed(err error) *problem {
	return newProblem(http.StatusForbidden, apitype.KindForbidden, "not allowed", err.Error()).notCommitted()
}

// visibleSources returns the sources whose offsets the caller may read.
func (c *caller) visibleSources() access.Sources {
	if c.auth.Allow(c.Actor, access.NeedAny(access.Consumer, access.Viewer), c.channel) == nil {
		return access.Sources{}
	}
	return c.auth.Sources(c.Actor, c.channel)
}

// mayConsume reports whether the caller may read the events of a channel.
func (a *backend) mayConsume(r *http.Request, channel string) bool {
	return a.access.Allow(callerOf(r.Context()).Actor, needConsumer, channel) == nil
}

// isAdmin reports whether the caller has the admin role.
func (a *backend) isAdmin(r *http.Request) bool {
	return a.access.Allow(callerOf(r.Context()).Actor, needAdmin, "") == nil
}

// mayOperate returns an error unless the actor is an operator of all the channels. "" stands for the whole cluster.
func (a *backend) mayOperate(actor access.Actor, channels ...string) error {
	for _, channel := range channels {
		if err := a.access.Allow(actor, needOperator, channel); err != nil {
			return err
		}
	}
	return nil
}

// requireOperator rejects and audits an action unless its caller is an operator of all the channels. The node that carries out
// the action checks again (package peerauth), but by then a part of the request may be done.
func (a *backend) requireOperator(ctx context.Context, action audit.Action, channels ...string) *problem {
	if err := a.mayOperate(callerOf(ctx).Actor, channels...); err != nil {
		a.auditor.Reject(ctx, action, "forbidden")
		return notAllowed(err)
	}
	return nil
}
