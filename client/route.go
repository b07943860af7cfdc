package client

import (
	"slices"
	"time"
)

// route chooses among the given addresses of a producer. Responses name nodes only by id, so no response can lead it
// elsewhere.
type route struct {
	addresses []address
	current   int
}

type address struct {
	base     string
	node     string    // the node that last responded here; empty if none has
	failures int       // in a row
	rests    time.Time // it gets no request before
	shunned  time.Time // a producer that has a working address does not look for the leader here before
}

// firstShun doubles with each failure, four times at most. A look at an unreachable address holds events up for seconds.
const firstShun = 30 * time.Second

func newRoute(bases []string) *route {
	r := &route{}
	for _, base := range bases {
		r.addresses = append(r.addresses, address{base: base})
	}
	return r
}

func (r *route) base() string        { return r.addresses[r.current].base }
func (r *route) wait() time.Duration { return time.Until(r.addresses[r.current].rests) }
func (r *route) next()               { r.current = (r.current + 1) % len(r.addresses) }

// rest gives the current address a pause after a failure.
func (r *route) rest(err error) {
	a, now := &r.addresses[r.current], time.Now()
	a.failures++
	a.rests = now.Add(pause(a.failures, err))
	a.shunned = a.rests.Add(firstShun << min(a.failures-1, 4))
}

// succeeded moves to the leader's address, or else to one whose node is not known yet. It leaves an address only after
// another node than the leader has responded there. So behind load balancers it comes to rest, too.
func (r *route) succeeded(node, leader string) {
	r.addresses[r.current] = address{base: r.base(), node: node}
	if leader == "" || leader == node {
		return
	}
	for _, wanted := range []string{leader, ""} {
		if i := slices.IndexFunc(r.addresses, func(a address) bool { return a.node == wanted && time.Now().After(a.shunned) }); i >= 0 {
			r.current = i
			return
		}
	}
}
