package client

import (
	"net/http"
	"slices"
	"time"
)

// route chooses which of its configured addresses a producer sends to. Responses identify nodes only by ID, so they cannot
// redirect the producer to any other address.
type route struct {
	addresses []address
	current   int
	left      departures
}

type address struct {
	base       string
	node       string    // the node that last responded here; empty if none has
	failures   int       // consecutive
	retryAt    time.Time // no request is sent here before this time
	avoidUntil time.Time // until then, a producer with a working address does not look for the leader here
}

// minAvoidTime is how long the search for the leader avoids an address after one failure. It doubles with each further
// failure, up to four times, because trying an unreachable address delays events by seconds.
const minAvoidTime = 30 * time.Second

func newRoute(bases []string) *route {
	r := &route{left: departures{bases: bases}}
	for _, base := range bases {
		r.addresses = append(r.addresses, address{base: base})
	}
	return r
}

func (r *route) base() string        { return r.addresses[r.current].base }
func (r *route) wait() time.Duration { return time.Until(r.addresses[r.current].retryAt) }

// concernsOneNode reports whether a status may describe only the node that sent it, so that another could accept the request.
func concernsOneNode(status int) bool {
	return status == http.StatusRequestTimeout || status == http.StatusServiceUnavailable || status == http.StatusInsufficientStorage
}

// next moves to the next address whose node has not just vanished.
func (r *route) next() {
	for range r.addresses {
		r.current = (r.current + 1) % len(r.addresses)
		if !r.left.within(r.base(), skipVanishedFor) {
			return
		}
	}
}

// backOff records a failure at the current address, and delays the next request to it.
func (r *route) backOff(err error) {
	a := &r.addresses[r.current]
	now := time.Now()

	a.failures++
	a.retryAt = now.Add(retryDelay(a.failures, err))
	a.avoidUntil = a.retryAt.Add(minAvoidTime << min(a.failures-1, 4))
}

// succeeded records a successful response from node. If that node is not the leader, it switches to the leader's address,
// or else to one whose node is not known yet. Because it only leaves an address after a follower has responded there, the
// route also settles behind load balancers.
func (r *route) succeeded(node, leader string) {
	r.addresses[r.current] = address{base: r.base(), node: node}
	if leader == "" || leader == node {
		return
	}

	for _, wanted := range []string{leader, ""} {
		if i := slices.IndexFunc(r.addresses, func(a address) bool { return a.node == wanted && time.Now().After(a.avoidUntil) }); i >= 0 {
			r.current = i
			return
		}
	}
}
