package clients

import (
	"net/http"
	"sync/atomic"
	"testing"

	"github.com/stretchr/testify/require"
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
