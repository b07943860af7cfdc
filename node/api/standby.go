package api

import (
	"fmt"
	"net/http"
	"sync/atomic"

	"github.com/prometheus/client_golang/prometheus"
	"github.com/prometheus/client_golang/prometheus/promhttp"

	"penstock/client/apitype"
	"penstock/node/access"
)

const standbyScrapes = 4 // at once

// Standby answers for a node that does not hold the log in the bucket. It serves /healthz and /metrics. All other
// requests get 503, so that clients and load balancers try another address. It is safe for concurrent use.
type Standby struct {
	nodeID      string
	access      *access.Authorizer
	openMetrics bool
	metrics     http.Handler
	holder      atomic.Pointer[string]
}

// NewStandby returns the handler. The parameters are as in Deps.
func NewStandby(nodeID string, auth *access.Authorizer, openMetrics bool, metrics prometheus.Gatherer) *Standby {
	return &Standby{
		nodeID: nodeID, access: auth, openMetrics: openMetrics,
		metrics: promhttp.HandlerFor(metrics, promhttp.HandlerOpts{MaxRequestsInFlight: standbyScrapes}),
	}
}

// SetHolder names the holder in the answers to viewers.
func (s *Standby) SetHolder(node, address string) {
	s.holder.Store(new(fmt.Sprintf("%s at %s", node, address)))
}

// ServeHTTP reads no body.
func (s *Standby) ServeHTTP(w http.ResponseWriter, r *http.Request) {
	closeUnread(w, r)
	switch path := r.URL.Path; {
	case path == "/healthz":
		writeJSON(w, apitype.Health{NodeID: s.nodeID, Status: "ok"})
	case path == "/readyz":
		newProblem(http.StatusServiceUnavailable, apitype.KindNotReady, "not ready", s.reason(r)).write(w)
	case path != "/metrics":
		newProblem(http.StatusServiceUnavailable, apitype.KindNoLeader, "standby", s.reason(r)).notCommitted().write(w)
	case s.openMetrics || mayView(s.access, r):
		paidScrape(s.metrics.ServeHTTP)(w, r)
	default:
		w.Header().Set("WWW-Authenticate", "Bearer")
		newProblem(http.StatusUnauthorized, apitype.KindUnauthorized, "unauthorized", "metrics need the role viewer").write(w)
	}
}

func (s *Standby) reason(r *http.Request) string {
	switch holder := s.holder.Load(); {
	case holder == nil:
		return "this node is reading the log from the bucket"
	case mayView(s.access, r):
		return "this node is a standby; the holder is " + *holder
	}
	return "this node is a standby"
}
