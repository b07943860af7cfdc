package api

import (
	"errors"
	"net/http"

	"penstock/node/access"
)

func (a clusterAPI) healthz(r *http.Request) (any, *problem) {
	return map[string]string{"status": "ok", "node_id": a.deps.NodeID}, nil
}

// readyz answers 200 if this node has caught up, knows a leader, and is not draining.
func (a clusterAPI) readyz(r *http.Request) (any, *problem) {
	err := a.deps.Ready()
	if err != nil && !mayView(a.deps.Access, r) { // the reason can contain names and addresses of other nodes
		err = errors.New("see this node's log for the reason, or send a token with the role viewer")
	}
	if a.drain.draining() {
		err = errors.New("shutting down")
	}
	if err != nil {
		return nil, newProblem(http.StatusServiceUnavailable, kindNotReady, "not ready", err.Error())
	}
	return map[string]string{"status": "ready", "node_id": a.deps.NodeID}, nil
}

func mayView(auth *access.Authorizer, r *http.Request) bool {
	actor, err := auth.Identify(r)
	return err == nil && auth.Allow(actor, views, "") == nil
}
