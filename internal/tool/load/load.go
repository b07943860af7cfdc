// Package load is the load generator behind `penstock bench ingest`. bench/ shares its result types.
//
// To keep its own cost low, it builds requests before the clock starts, patches only their ids, and uses raw
// HTTP/1.1 connections. Package client would take over half as much CPU again. Event ids are unique across runs.
// A run ends at its event count or its duration, whichever comes first. It never retries, and counts rejections and
// unknown outcomes separately (P7).
package load

import (
	"context"
	"crypto/tls"
	"errors"
	"fmt"
	"sync"
	"sync/atomic"
	"time"
)

// Config configures one run.
type Config struct {
	// Addresses are the nodes, host:port; connections go to them in turn.
	Addresses []string
	Channel   string

	// Events (rounded up to whole requests) and Duration limit the run. Both are required.
	Events   int
	Duration time.Duration

	// Size is the bytes of an event's data, Batch the events of one request.
	Size, Batch int
	// Payload is the kind: Random, JSON, or Files with Texts, each one JSON value.
	Payload string
	Texts   [][]byte

	// Connections are opened before the clock starts. InFlight limits concurrent requests. Its default and
	// maximum is one per connection.
	Connections, InFlight int

	// Rate is the events per second of an open loop, which does not wait for responses. Latency then counts
	// from when a request was due, which avoids coordinated omission. 0 selects a closed loop.
	Rate float64

	// Timeout bounds one request.
	Timeout time.Duration
	// Token, if set, is sent with each request.
	Token string
	// TLS secures the connections; nil means plaintext.
	TLS *tls.Config

	// Seed makes the payloads, not the ids, the same on each run.
	Seed uint64
}

// The bounds of a run.
const (
	MaxSize        = 1 << 20
	MaxBatch       = 10_000
	MaxConnections = 4096
	MaxDuration    = 24 * time.Hour
)

// Validate returns an error for the first invalid setting.
func (c *Config) Validate() error {
	switch {
	case len(c.Addresses) == 0:
		return errors.New("no address")
	case c.Events < 1:
		return fmt.Errorf("%d events: want at least 1", c.Events)
	case c.Duration <= 0 || c.Duration > MaxDuration:
		return fmt.Errorf("a duration of %s: want more than 0s, up to %s", c.Duration, MaxDuration)
	case c.Size < 1 || c.Size > MaxSize:
		return fmt.Errorf("a size of %d bytes: want 1 to %d", c.Size, MaxSize)
	case c.Batch < 1 || c.Batch > MaxBatch:
		return fmt.Errorf("a batch of %d events: want 1 to %d", c.Batch, MaxBatch)
	case c.Connections < 1 || c.Connections > MaxConnections:
		return fmt.Errorf("%d connections: want 1 to %d", c.Connections, MaxConnections)
	case c.InFlight < 0 || c.InFlight > c.Connections:
		return fmt.Errorf("%d requests in flight: want at most one for each of the %d connections", c.InFlight, c.Connections)
	case c.Rate < 0:
		return fmt.Errorf("a rate of %g: want 0 (closed loop) or more", c.Rate)
	case c.Timeout <= 0:
		return fmt.Errorf("a timeout of %s: want more than 0s", c.Timeout)
	case c.Payload == Files && len(c.Texts) == 0:
		return errors.New("payload files: no file given")
	case c.Payload != Files && c.Payload != Random && c.Payload != JSON:
		return fmt.Errorf("payload %q: want %s, %s or %s", c.Payload, JSON, Random, Files)
	}
	return nil
}

// run is the state shared by the workers.
type run struct {
	cfg      Config
	requests []*request
	next     atomic.Int64 // number of the next request
	total    int64
	start    time.Time
	interval time.Duration // between two requests of an open loop, 0 in a closed one
	idle     chan *conn
}

// Run sends until the bounds are reached or ctx ends.
func Run(ctx context.Context, cfg Config) (*Result, error) {
	if err := cfg.Validate(); err != nil {
		return nil, err
	}
	if cfg.InFlight == 0 {
		cfg.InFlight = cfg.Connections
	}

	requests, err := buildRequests(cfg)
	if err != nil {
		return nil, err
	}

	r := &run{
		cfg:      cfg,
		requests: requests,
		total:    int64((cfg.Events + cfg.Batch - 1) / cfg.Batch),
		idle:     make(chan *conn, cfg.Connections),
	}
	if cfg.Rate > 0 {
		r.interval = time.Duration(float64(cfg.Batch) / cfg.Rate * float64(time.Second))
	}

	defer r.close()
	for i := range cfg.Connections {
		c := &conn{address: cfg.Addresses[i%len(cfg.Addresses)], timeout: cfg.Timeout, tls: cfg.TLS}
		if err := c.open(ctx); err != nil {
			return nil, fmt.Errorf("connect to %s: %w", c.address, err)
		}
		r.idle <- c
	}

	return r.measure(ctx), nil
}

func (r *run) close() {
	for range len(r.idle) {
		(<-r.idle).close()
	}
}

func (r *run) measure(ctx context.Context) *Result {
	ctx, cancel := context.WithTimeout(ctx, r.cfg.Duration)
	defer cancel()

	workers := make([]*worker, r.cfg.InFlight)
	for i := range workers {
		workers[i] = newWorker(r)
	}

	cpu := CPUSeconds()
	r.start = time.Now()
	var wg sync.WaitGroup
	for _, w := range workers {
		wg.Go(func() { w.run(ctx) })
	}
	wg.Wait()
	took := time.Since(r.start)

	out := newResult(r.cfg)
	for _, w := range workers {
		out.merge(&w.tally, w.latency, w.service)
	}
	out.finish(took, CPUSeconds()-cpu)
	return out
}

// turn waits until the next request is due and returns its number. due is zero in a closed loop, and ok is false once the
// run is over.
func (r *run) turn(ctx context.Context) (n int64, due time.Time, ok bool) {
	n = r.next.Add(1) - 1
	if n >= r.total || ctx.Err() != nil {
		return 0, due, false
	}
	if r.interval == 0 {
		return n, due, true
	}

	due = r.start.Add(time.Duration(n) * r.interval)
	wait := time.Until(due)
	if wait <= 0 {
		return n, due, true
	}

	timer := time.NewTimer(wait)
	defer timer.Stop()
	select {
	case <-timer.C:
		return n, due, true
	case <-ctx.Done():
		return 0, due, false
	}
}
