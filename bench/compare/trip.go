package main

import (
	"bytes"
	"context"
	"fmt"
	"net/http"
	"net/http/httptest"
	"strconv"
	"sync"
	"sync/atomic"
	"time"

	"penstock/internal/testkit/launch"

	"golang.org/x/sync/errgroup"
	"golang.org/x/sync/semaphore"
)

// route is one system between the producers and the destination.
type route struct {
	send    func(ctx context.Context, events [][]byte) error // returns once the events are durable
	servers []*launch.Process
	channel string // only for Penstock
}

// trip is the result of one measurement. Times are in milliseconds since the producer's request was due.
type trip struct {
	arrived                      sent
	rate, acknowledged, p50, p99 float64
	cpu                          float64 // seconds per 100 000 events
	perWebhook                   float64 // events
}

// eventMark precedes the number of each event in a webhook's body.
const eventMark = `{"trip":`

// destination creates the events and receives them, so that one clock times both ends.
type destination struct {
	endpoint
	server *httptest.Server

	mu                    sync.Mutex
	payload               func() []byte
	last                  int
	due                   map[int]time.Time // of the events on their way
	capacity              *semaphore.Weighted
	arrived, acknowledged *stopwatch
	webhooks              int
}

func newDestination() *destination {
	d := &destination{payload: jsonBatches.payloads(), due: map[int]time.Time{}}
	d.server = httptest.NewServer(d)
	d.url = d.server.URL
	return d
}

// ServeHTTP counts the first arrival of each event. Over TLS, it requires a valid signature.
func (d *destination) ServeHTTP(w http.ResponseWriter, r *http.Request) {
	body := bytes.NewBuffer(make([]byte, 0, r.ContentLength+bytes.MinRead))
	if _, err := body.ReadFrom(r.Body); err != nil {
		w.WriteHeader(http.StatusInternalServerError)
		return
	}
	if r.TLS != nil && r.Header.Get("Webhook-Signature") != signature(r.Header, body.Bytes()) {
		w.WriteHeader(http.StatusUnauthorized)
		return
	}

	events := bytes.Split(body.Bytes(), []byte(eventMark))[1:]
	d.mu.Lock()
	defer d.mu.Unlock()
	d.webhooks++
	for _, e := range events {
		digits, _, _ := bytes.Cut(e, []byte(","))
		n, _ := strconv.Atoi(string(digits))
		if due, ok := d.due[n]; ok {
			delete(d.due, n)
			d.arrived.record(due)
			d.capacity.Release(1)
		}
	}
}

// measure sends for the given time, and fails unless every event arrives. The rate includes the wait for the last
// one. The number of events on their way is bounded, so that fast ingest cannot hide slow delivery.
func (d *destination) measure(ctx context.Context, t traffic, path route, length time.Duration) (trip, error) {
	ctx, cancel := context.WithTimeout(ctx, length+time.Minute)
	defer cancel()

	onTheirWay := int64(max(1000, 100*t.batch))
	before := familyCPU(path.servers)
	d.mu.Lock()
	d.capacity = semaphore.NewWeighted(onTheirWay)
	d.arrived = startStopwatch()
	d.acknowledged = startStopwatch()
	d.webhooks = 0
	d.mu.Unlock()

	if err := d.produce(ctx, t, path, length); err != nil {
		return trip{}, err
	}

	// All capacity is free again only once every event has arrived.
	if err := d.capacity.Acquire(ctx, onTheirWay); err != nil {
		return trip{}, fmt.Errorf("wait for the last events: %w", err)
	}

	d.mu.Lock()
	defer d.mu.Unlock()
	s := d.arrived.stop(d.arrived.latency.TotalCount())
	events := float64(s.events)
	return trip{
		arrived:      s,
		rate:         events / s.seconds,
		acknowledged: d.acknowledged.stop(s.events).p50,
		p50:          s.p50,
		p99:          s.p99,
		cpu:          (familyCPU(path.servers) - before) / events * 1e5,
		perWebhook:   events / float64(d.webhooks),
	}, nil
}

// contender sends traffic along a route.
func (d *destination) contender(ctx context.Context, setup string, t traffic, path route) contender {
	return contender{setup, path.servers, func(length time.Duration) (sent, error) {
		got, err := d.measure(ctx, t, path, length)
		return got.arrived, err
	}}
}

// produce runs the producers. At a fixed rate it times each request from its schedule, so that a stall counts for
// all the requests that it delays.
func (d *destination) produce(ctx context.Context, t traffic, path route, length time.Duration) error {
	producers, ctx := errgroup.WithContext(ctx)
	var requests atomic.Int64
	begin := time.Now()
	for range t.producers {
		producers.Go(func() error {
			for {
				due := time.Now()
				if t.perSecond > 0 {
					due = begin.Add(time.Duration(requests.Add(1)) * time.Second / time.Duration(t.perSecond))
				}
				if due.Sub(begin) > length {
					return nil
				}

				time.Sleep(time.Until(due))
				if err := d.request(ctx, path, t.batch, due); err != nil {
					return err
				}
			}
		})
	}
	return producers.Wait()
}

// request sends a batch of numbered events, and records the time from due to the response.
func (d *destination) request(ctx context.Context, path route, batch int, due time.Time) error {
	if err := d.capacity.Acquire(ctx, int64(batch)); err != nil {
		return err
	}

	events := make([][]byte, batch)
	d.mu.Lock()
	for i := range events {
		d.last++
		d.due[d.last] = due
		events[i] = fmt.Appendf(nil, `%s%d,"payload":%s}`, eventMark, d.last, d.payload())
	}
	d.mu.Unlock()

	err := path.send(ctx, events)

	d.mu.Lock()
	defer d.mu.Unlock()
	d.acknowledged.record(due)
	return err
}
