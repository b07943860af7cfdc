package api

import (
	"net/http"

	"penstock/client/apitype"
)

// nameLeader lets a producer find the leader among its own addresses, which saves the forwarding. It gives ids and no
// addresses, because a node cannot know how a producer reaches the others.
func (a ingestAPI) nameLeader(h http.Header) {
	h[apitype.HeaderNode] = []string{a.nodeID}

	// Ask IsLeader first, because the active node of a bucket has a different name as a cluster member.
	if a.cluster.IsLeader() {
		h[apitype.HeaderLeader] = []string{a.nodeID}
	} else if leader := a.cluster.Leader(); leader != "" {
		h[apitype.HeaderLeader] = []string{leader}
	}
}
