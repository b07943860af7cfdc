package clients

import (
	"net/http"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"penstock/client/apitype"
	"penstock/internal/testkit/systems"
)

// oneByOne makes one request for each event.
func (d *driver) oneByOne(events int) {
	d.t.Helper()
	for range events {
		d.expect(d.enqueue(command{}), committed)
	}
}

func followsLeader(t *testing.T, language string) {
	var leader atomic.Int64
	s := newScripted(t, 3, func(c *call) { c.commitAs(c.node, int(leader.Load())) })
	d := open(t, language, command{Addresses: s.addresses})
	for _, node := range []int64{2, 1, 7} { // it has no address of the last one
		leader.Store(node)
		d.oneByOne(4)
	}
	require.Equal(t, []int{0, 1, 2, 2, 2, 1, 1, 1, 1, 1, 1, 1}, s.nodes())
}

func restsBehindBalancers(t *testing.T, language string) {
	s := newScripted(t, 2, func(c *call) { c.commitAs(c.number%3, 2) })
	d := open(t, language, command{Addresses: s.addresses})
	d.oneByOne(8)
	require.Equal(t, []int{0, 1, 1, 1, 1, 1, 1, 1}, s.nodes())
	calls, _ := s.seen()
	connections := map[string]bool{}
	for _, c := range calls {
		connections[c.request.RemoteAddr] = true
	}
	require.Less(t, len(connections), len(calls), "it keeps connections") // on a busy machine, net/http drops some
}

func shunsLeader(t *testing.T, language string) {
	s := newScripted(t, 2, func(c *call) {
		if c.node == 1 {
			panic(http.ErrAbortHandler)
		}
		c.commitAs(0, 1)
	})
	d := open(t, language, command{Addresses: s.addresses})
	d.oneByOne(5)
	require.Equal(t, []int{0, 1, 0, 0, 0, 0}, s.nodes())
}

func leavesFullLeader(t *testing.T, language string) {
	const leader = 0
	s := newScripted(t, 2, func(c *call) {
		if c.node == leader {
			c.reject(apitype.Problem{Status: 507, Type: apitype.KindStorageFull, RetryAfterSeconds: 30})
			return
		}
		c.commitAs(c.node, leader)
	})

	d := open(t, language, command{Addresses: s.addresses})
	for range 3 {
		d.expect(d.enqueue(command{TimeoutMS: 29_000}), committed)
	}
	require.Equal(t, []int{0, 1, 1, 1}, s.nodes())
}

func pausesWhenAllAreFull(t *testing.T, language string) {
	const nodes = 3
	s := newScripted(t, nodes, func(c *call) {
		if c.number < nodes {
			c.reject(apitype.Problem{Status: 507, Type: apitype.KindStorageFull, RetryAfterSeconds: 1})
			return
		}
		c.commit()
	})

	open(t, language, command{Addresses: s.addresses}).oneByOne(1)

	calls, _ := s.seen()
	require.Equal(t, []int{0, 1, 2, 0}, s.nodes())
	require.GreaterOrEqual(t, calls[nodes].at.Sub(calls[0].at), time.Second, "the first node's Retry-After")
}

func leavesVanishedNode(t *testing.T, language string) {
	s := newScripted(t, 2, func(c *call) {
		switch {
		case c.node == 0:
			<-c.request.Context().Done()
		case c.number == 1: // The election must not send the producer back to the first node.
			c.reject(apitype.Problem{Status: 503, Type: apitype.KindNoLeader})
		default:
			c.forbid()
		}
	})
	s.silent.Store(0, nil)

	d := open(t, language, command{Addresses: s.addresses, TimeoutMS: int(time.Hour.Milliseconds())})
	d.expect(d.enqueue(command{}), unknown)
	require.Equal(t, []int{0, 1, 1}, s.nodes())
}

// The Go library has these tests in its own package, in virtual time.
func TestTheOtherProducersWaitForSlowNodes(t *testing.T) {
	systems.Only(t)
	for name, test := range map[string]struct{ silent, want []int }{
		"a node that responds to probes keeps its request":     {want: []int{0}},
		"a network that is too slow for probes can still work": {silent: []int{0, 1}, want: []int{0, 1}},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			inParallel(t, func(t *testing.T, language string) {
				s := newScripted(t, 2, func(c *call) {
					time.Sleep(5 * time.Second)
					c.commit()
				})
				for _, node := range test.silent {
					s.silent.Store(node, nil)
				}

				open(t, language, command{Addresses: s.addresses, TimeoutMS: int(patience.Milliseconds())}).oneByOne(1)
				require.Equal(t, test.want, s.nodes())
			}, "python", "typescript")
		})
	}
}
