package api

import (
	"errors"
	"net/http"

	"penstock/client/apitype"
	"penstock/node/access"
)

// healthAPI responds to the probes of load balancers and supervisors.
type healthAPI struct {
	*backend
	alive          func() error
	ready          func() error
	historyAwaited func() error
}

// With this header, /readyz also waits for the history, which matters to whoever replaces nodes but not to a load balancer. It is no
// query parameter, because 0.3.0 rejects unknown ones, and the chart must be able to run that version's image.
const (
	headerAwait  = "Penstock-Await"
	awaitHistory = "history"
)

// healthz returns 200 unless only a restart can help this node.
func (a healthAPI) healthz(r *http.Request) (apitype.Health, *problem) {
	if err := a.alive(); err != nil {
		// The reason names a channel, so only viewers may see it.
		if !mayView(a.access, r) {
			err = errors.New("a worker is stuck; send a token with the viewer role to see why")
		}
		return apitype.Health{}, newProblem(http.StatusServiceUnavailable, apitype.KindNotReady, "stuck", err.Error())
	}
	return apitype.Health{NodeID: a.nodeID, Status: "ok"}, nil
}

// readyz returns 200 if this node has caught up, knows a leader, and is not draining.
func (a healthAPI) readyz(r *http.Request) (apitype.Health, *problem) {
	err := a.ready()
	if err == nil && r.Header.Get(headerAwait) == awaitHistory {
		err = a.historyAwaited()
	}

	// The reason can contain the names and addresses of other nodes, so only viewers may see it.
	if err != nil && !mayView(a.access, r) {
		err = errors.New("see this node's log for the reason, or send a token with the viewer role")
	}
	if a.drain.announced.Load() {
		err = errors.New("shutting down")
	}
	if err != nil {
		return apitype.Health{}, newProblem(http.StatusServiceUnavailable, apitype.KindNotReady, "not ready", err.Error())
	}
	return apitype.Health{NodeID: a.nodeID, Status: "ready"}, nil
}

func mayView(auth *access.Authorizer, r *http.Request) bool {
	actor, err := auth.Identify(r)
	return err == nil && auth.Allow(actor, needViewer, "") == nil
}
