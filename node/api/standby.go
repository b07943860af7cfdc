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

const standbyScrapes = 4 // the limit on concurrent scrapes

// Standby responds on behalf of a node that is starting, or does not hold the log in the bucket. It serves /healthz,
// /metrics and /openapi.yaml. All other requests get 503, so that clients and load balancers try another address.
// It is safe for concurrent use.
type Standby struct {
	nodeID      string
	access      *access.Authorizer
	openMetrics bool
	metrics     http.Handler
	opening     atomic.Pointer[string] // the part of the node that is being opened
	obstacle    atomic.Pointer[string] // what keeps the node from opening that part
	waiting     atomic.Pointer[string] // says which node this one waits for; nil until it has caught up
}

// NewStandby returns the handler. The parameters are as in Deps.
func NewStandby(nodeID string, auth *access.Authorizer, openMetrics bool, metrics prometheus.Gatherer) *Standby {
	return &Standby{
		nodeID:      nodeID,
		access:      auth,
		openMetrics: openMetrics,
		metrics:     promhttp.HandlerFor(metrics, promhttp.HandlerOpts{MaxRequestsInFlight: standbyScrapes}),
	}
}

// SetOpening names the part that the starting node is opening. Every client may read the name. The node stops presenting
// itself as a standby until SetActiveNode is called.
func (s *Standby) SetOpening(part string) {
	s.opening.Store(&part)
	s.obstacle.Store(nil)
	s.waiting.Store(nil)
}

// SetObstacle says what the node is waiting for, until it opens its next part. Every client may read the text.
func (s *Standby) SetObstacle(text string) { s.obstacle.Store(&text) }

// SetActiveNode names the active node in the responses to viewers. own means that it has this node's name and address, so
// it is an earlier process of this node.
func (s *Standby) SetActiveNode(node, address string, own bool) {
	text := fmt.Sprintf("this node is a standby; the active node is %s at %s", node, address)
	if own {
		text = "this node is waiting a few seconds to take over from its own earlier process"
	}
	s.waiting.Store(&text)
}

// ServeHTTP implements http.Handler. It never reads a request body.
func (s *Standby) ServeHTTP(w http.ResponseWriter, r *http.Request) {
	closeUnread(w, r)

	switch path := r.URL.Path; {
	case path == "/healthz":
		writeJSON(w, apitype.Health{NodeID: s.nodeID, Status: "ok"})
	case path == "/readyz":
		s.rejection(r, apitype.KindNotReady, "not ready").write(w)
	case path == "/openapi.yaml":
		serveOpenAPI(w, r)
	case path != "/metrics":
		kind, title := s.role()
		s.rejection(r, kind, title).notCommitted().write(w)
	case s.openMetrics || mayView(s.access, r):
		paidScrape(s.metrics.ServeHTTP)(w, r)
	default:
		w.Header().Set("WWW-Authenticate", "Bearer")
		newProblem(http.StatusUnauthorized, apitype.KindUnauthorized, "unauthorized", "metrics require the viewer role").write(w)
	}
}

func (s *Standby) role() (kind, title string) {
	if s.waiting.Load() == nil {
		return apitype.KindStarting, "starting"
	}
	return apitype.KindStandby, "standby"
}

func (s *Standby) rejection(r *http.Request, kind, title string) *problem {
	p := newProblem(http.StatusServiceUnavailable, kind, title, "this node is starting")
	if part := s.opening.Load(); part != nil {
		p.Detail += "; it is opening its " + *part
	}
	if obstacle := s.obstacle.Load(); obstacle != nil {
		p.Detail = "waiting for " + *obstacle
	}
	if waiting := s.waiting.Load(); waiting != nil {
		p.Standby = s.nodeID
		p.Detail = "this node is a standby"
		if mayView(s.access, r) {
			p.Detail = *waiting
		}
	}
	return p
}
