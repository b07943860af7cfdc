package api

import (
	"errors"
	"net/http"

	"penstock/client/apitype"
	"penstock/node/access"
)

func (a clusterAPI) healthz(r *http.Request) (apitype.Health, *problem) {
	return apitype.Health{NodeID: a.deps.NodeID, Status: "ok"}, nil
}

// readyz answers 200 if this node has caught up, knows a leader, and is not draining.
func (a clusterAPI) readyz(r *http.Request) (apitype.Health, *problem) {
	err := a.deps.Ready()
	if err != nil && !mayView(a.deps.Access, r) { // the reason can contain names and addresses of other nodes
		err = errors.New("see this node's log for the reason, or send a token with the role viewer")
	}
	if a.drain.draining() {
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
