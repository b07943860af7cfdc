package api

import (
	"errors"
	"net/http"

	"penstock/client/apitype"
	"penstock/node/access"
)

// healthz returns 200 unless only a restart can help this node.
func (a clusterAPI) healthz(r *http.Request) (apitype.Health, *problem) {
	if err := a.deps.Alive(); err != nil {
		if !mayView(a.deps.Access, r) { // the reason names a channel
			err = errors.New("a worker is stuck; send a token with the role viewer for the reason")
		}
		return apitype.Health{}, newProblem(http.StatusServiceUnavailable, apitype.KindNotReady, "stuck", err.Error())
	}
	return apitype.Health{NodeID: a.deps.NodeID, Status: "ok"}, nil
}

// readyz returns 200 if this node has caught up, knows a leader, and is not draining.
func (a clusterAPI) readyz(r *http.Request) (apitype.Health, *problem) {
	err := a.deps.Ready()
	if err != nil && !mayView(a.deps.Access, r) { // the reason can contain names and addresses of other nodes
		err = errors.New("see this node's log for the reason, or send a token with the role viewer")
	}
	if a.drain.announced.Load() || a.drain.draining() {
		err = errors.New("shutting down")
	}
	if err != nil {
		return apitype.Health{}, newProblem(http.StatusServiceUnavailable, apitype.KindNotReady, "not ready", err.Error())
	}
	return apitype.Health{NodeID: a.deps.NodeID, Status: "ready"}, nil
}

func mayView(auth *access.Authorizer, r *http.Request) bool {
	actor, err := auth.Identify(r)
	return err == nil && auth.Allow(actor, needViewer, "") == nil
}
