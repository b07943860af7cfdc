package clients

import (
	"encoding/json"
	"fmt"
	"io"
	"net/http"
	"net/http/httptest"
	"slices"
	"sync"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"penstock/client/apitype"
)

// scripted is a cluster that responds as a test says. It takes each id once.
type scripted struct {
	t         *testing.T
	addresses []string
	script    func(*call)
	silent    sync.Map // the set of nodes that ignore probes

	mu        sync.Mutex
	calls     []*call
	stored    []string // ids
	positions map[string]apitype.Position
}

// call is one request to a scripted cluster. Only its script may respond to it.
type call struct {
	http.ResponseWriter
	cluster      *scripted
	request      *http.Request
	at           time.Time
	number, node int // from 0
	size         int
	ids          []string
	body         []byte // nil after the script
}

// newScripted starts one server for each node.
func newScripted(t *testing.T, nodes int, script func(*call)) *scripted {
	s := &scripted{t: t, script: script, positions: map[string]apitype.Position{}}
	for node := range nodes {
		server := httptest.NewServer(s.handler(node))
		t.Cleanup(server.Close)
		s.addresses = append(s.addresses, server.Listener.Addr().String())
	}
	return s
}

func (s *scripted) handler(node int) http.HandlerFunc {
	return func(w http.ResponseWriter, r *http.Request) {
		if r.URL.Path == "/readyz" {
			s.respondToProbe(w, r, node)
			return
		}

		body, err := io.ReadAll(r.Body)
		if err != nil {
			return
		}
		var events []struct{ ID string }
		if err := json.Unmarshal(body, &events); err != nil || len(events) == 0 {
			s.t.Errorf("a request has no events: %.200s", body)
		}
		c := &call{ResponseWriter: w, cluster: s, request: r, at: time.Now(), node: node, size: len(body), body: body}
		for _, e := range events {
			c.ids = append(c.ids, e.ID)
		}
		s.mu.Lock()
		c.number, s.calls = len(s.calls), append(s.calls, c)
		s.mu.Unlock()
		s.script(c)
		c.body = nil
	}
}

// respondToProbe says that the node is not ready, which must be enough to show that it is still there.
func (s *scripted) respondToProbe(w http.ResponseWriter, r *http.Request, node int) {
	if _, silent := s.silent.Load(node); silent {
		<-r.Context().Done()
	}
	w.WriteHeader(http.StatusServiceUnavailable)
}

func (s *scripted) seen() (calls []*call, stored []string) {
	s.mu.Lock()
	defer s.mu.Unlock()
	return slices.Clone(s.calls), slices.Clone(s.stored)
}

func (s *scripted) requireStored(ids ...string) {
	s.t.Helper()
	_, stored := s.seen()
	require.Equal(s.t, ids, stored)
}

// nodes returns the node of each request.
func (s *scripted) nodes() (out []int) {
	calls, _ := s.seen()
	for _, c := range calls {
		out = append(out, c.node)
	}
	return out
}

// store commits the events, and does not respond.
func (c *call) store() (result apitype.SendResult) {
	s := c.cluster
	s.mu.Lock()
	defer s.mu.Unlock()
	for _, id := range c.ids {
		position, duplicate := s.positions[id]
		e := apitype.SentEvent{ID: id, Position: position, DuplicateOf: &position}
		if !duplicate {
			s.stored = append(s.stored, id)
			e.Position, e.DuplicateOf = apitype.Position{Index: uint64(len(s.stored))}, nil
			s.positions[id] = e.Position
		}
		result.Events = append(result.Events, e)
	}
	return result
}

func (c *call) commit() { _ = json.NewEncoder(c).Encode(c.store()) }

// commitAs names the responding node and the leader.
func (c *call) commitAs(node, leader int) {
	c.Header().Set(apitype.HeaderNode, fmt.Sprint("n", node))
	c.Header().Set(apitype.HeaderLeader, fmt.Sprint("n", leader))
	c.commit()
}

// reject responds as a node does.
func (c *call) reject(p apitype.Problem) {
	if p.Type = apitype.ProblemPrefix + p.Type; p.Committed == "" {
		p.Committed = "no"
	}
	if p.RetryAfterSeconds > 0 {
		c.Header().Set("Retry-After", fmt.Sprint(p.RetryAfterSeconds))
	}
	c.Header().Set("Content-Type", "application/problem+json")
	c.WriteHeader(p.Status)
	_ = json.NewEncoder(c).Encode(p)
}

func (c *call) forbid() { c.reject(apitype.Problem{Status: 403, Type: apitype.KindForbidden}) }

// page responds as a proxy does.
func (c *call) page(status int) {
	c.Header().Set("Content-Type", "text/html")
	c.WriteHeader(status)
	fmt.Fprint(c, "<html>Welcome</html>")
}

// gate holds the first request, so that the next events gather.
type gate struct{ reached, opened chan struct{} }

func newGate() gate { return gate{make(chan struct{}), make(chan struct{})} }

// before returns a script that commits the first request once the gate is open, and passes the others on.
func (g gate) before(script func(*call)) func(*call) {
	return func(c *call) {
		if c.number > 0 {
			script(c)
			return
		}
		close(g.reached)
		select {
		case <-g.opened:
			c.commit()
		case <-c.request.Context().Done():
		}
	}
}

// plug sends the event "plug", number 0, and returns when the gate holds it.
func (g gate) plug(d *driver, c command) {
	d.t.Helper()
	c.ID = "plug"
	d.enqueue(c)
	select {
	case <-g.reached:
	case <-time.After(patience):
		require.FailNow(d.t, "no request came")
	}
}

func (g gate) open() { close(g.opened) }

// gated opens a producer whose first request is held. It never times out.
func gated(t *testing.T, language string, c command, script func(*call)) (*driver, *scripted, gate) {
	g := newGate()
	s := newScripted(t, 1, g.before(script))
	c.Addresses, c.TimeoutMS = s.addresses, int(patience.Milliseconds())
	d := open(t, language, c)
	g.plug(d, command{Cancellable: true})
	return d, s, g
}
