package client

import (
	"context"
	"errors"
	"net/http"
	"slices"
	"sync"
	"syscall"
	"time"
)

// A machine that loses its power or its network closes no connections. To tell it from a node that is merely busy, the
// client probes a node for as long as a response is late.
const (
	probeInterval = time.Second
	probeTimeout  = time.Second

	// skipVanishedFor keeps a producer from returning to a vanished leader while the other nodes elect a new one.
	skipVanishedFor = 5 * time.Second
	// leaveOnceIn limits how often a node is left, so that requests succeed on a network that is too slow for probes.
	leaveOnceIn = 30 * time.Second
)

var errVanished = errors.New("the node responded to neither the request nor a probe")

// departures remembers when each node was last left because it had vanished. It is safe for concurrent use.
type departures struct {
	bases []string
	times sync.Map // by base
}

func (d *departures) within(base string, period time.Duration) bool {
	at, ok := d.times.Load(base)
	return ok && time.Since(at.(time.Time)) < period
}

// mayLeave reports whether a request to base may be abandoned, which takes another node that is worth trying.
func (d *departures) mayLeave(base string) bool {
	return !d.within(base, leaveOnceIn) && d.hasAlternative(base)
}

func (d *departures) hasAlternative(base string) bool {
	isAlternative := func(other string) bool { return other != base && !d.within(other, leaveOnceIn) }
	return slices.ContainsFunc(d.bases, isAlternative)
}

// watch calls abandon if the node vanishes before stop is called. wait is how long the node was asked to hold the request.
func (c *Client) watch(base string, left *departures, wait time.Duration, abandon func(error)) (stop func()) {
	if !left.mayLeave(base) {
		return func() {}
	}

	ctx, cancel := context.WithCancel(context.Background())
	timer := time.AfterFunc(wait+probeInterval, func() {
		// Other requests may have left the remaining nodes in the meantime.
		if !c.awaitVanishing(ctx, base) || !left.hasAlternative(base) {
			return
		}

		// The idle connections to that node are dead too, and each would hold up another request.
		c.http.CloseIdleConnections()
		left.times.Store(base, time.Now())
		abandon(errVanished)
	})

	return func() {
		timer.Stop()
		cancel()
	}
}

// awaitVanishing probes a node until it has vanished. It returns false if ctx ends first.
func (c *Client) awaitVanishing(ctx context.Context, base string) bool {
	for ctx.Err() == nil {
		p := c.sharedProbe(base)
		<-p.done
		if p.vanished {
			return ctx.Err() == nil
		}
		sleep(ctx, probeInterval)
	}
	return false
}

// probe is one request that asks whether a node is still there.
type probe struct {
	began    time.Time
	done     chan struct{}
	vanished bool // valid once done is closed
}

// sharedProbe returns the node's current probe. All late requests share it, so that they don't add to an overload.
func (c *Client) sharedProbe(base string) *probe {
	c.mu.Lock()
	defer c.mu.Unlock()

	if p := c.probes[base]; p != nil && time.Since(p.began) < probeInterval {
		return p
	}

	p := &probe{began: time.Now(), done: make(chan struct{})}
	c.probes[base] = p
	go func() {
		defer close(p.done)
		p.vanished = c.hasVanished(base)
	}()
	return p
}

// hasVanished sends a probe. Any response shows that the node is there. So does a refused connection, because a node that
// shuts down closes its port before it finishes its requests.
func (c *Client) hasVanished(base string) bool {
	ctx, cancel := context.WithTimeout(context.Background(), probeTimeout)
	defer cancel()

	req, err := http.NewRequestWithContext(ctx, http.MethodGet, base+"/readyz", nil)
	if err != nil {
		return false
	}

	resp, err := c.http.Do(req)
	if err != nil {
		return ctx.Err() != nil || errors.Is(err, syscall.EHOSTUNREACH) || errors.Is(err, syscall.ENETUNREACH)
	}
	_ = bufferBody(resp) // Reading the body only serves to keep the connection.
	return false
}
