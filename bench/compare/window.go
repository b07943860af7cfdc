package main

import (
	"context"
	"errors"
	"sync"
	"time"

	"github.com/HdrHistogram/hdrhistogram-go"
	"golang.org/x/sync/errgroup"

	"penstock/internal/tool/load"
)

// window calls publish for the duration d, and keeps at most r.inFlight calls unacknowledged. Each call sends
// r.batch messages, and returns a function that waits for their acknowledgement.
func window(ctx context.Context, r row, d time.Duration, publish func() (wait func() error, err error)) (sent, error) {
	type call struct {
		at   time.Time
		wait func() error
	}

	queue := make(chan call, r.inFlight)
	slots := make(chan struct{}, r.inFlight)
	done := make(chan error)
	watch := startStopwatch()

	// This goroutine collects the acknowledgements in order.
	go func() {
		var err error
		for c := range queue { // keeps reading after an error, so that the sender does not block
			if err == nil {
				err = c.wait()
				watch.record(c.at)
			}
			<-slots
		}
		done <- err
	}()

	var err error
	for err == nil && ctx.Err() == nil && time.Since(watch.began) < d {
		slots <- struct{}{}
		c := call{at: time.Now()}
		if c.wait, err = publish(); err == nil {
			queue <- c
		}
	}

	close(queue)
	if err := errors.Join(err, <-done, ctx.Err()); err != nil {
		return sent{}, err
	}
	return watch.stop(watch.latency.TotalCount() * int64(r.batch)), nil
}

// fromCallers runs r.inFlight callers for the duration d. Each calls send with its own number, for one event after another.
func fromCallers(r row, d time.Duration, send func(caller int, data []byte) error) (sent, error) {
	var mu sync.Mutex // guards next and watch.latency
	next := r.payloads()
	watch := startStopwatch()

	var callers errgroup.Group
	for caller := range r.inFlight {
		callers.Go(func() (err error) {
			for began := time.Now(); err == nil && began.Sub(watch.began) < d; began = time.Now() {
				mu.Lock()
				data := next()
				mu.Unlock()

				err = send(caller, data)

				mu.Lock()
				watch.record(began)
				mu.Unlock()
			}
			return err
		})
	}

	err := callers.Wait()
	return watch.stop(watch.latency.TotalCount()), err
}

// stopwatch measures a client that runs in this process.
type stopwatch struct {
	began   time.Time
	cpu     float64
	latency *hdrhistogram.Histogram // microseconds
}

func startStopwatch() *stopwatch {
	return &stopwatch{latency: hdrhistogram.New(1, 600_000_000, 3), cpu: load.CPUSeconds(), began: time.Now()}
}

func (w *stopwatch) record(sentAt time.Time) {
	_ = w.latency.RecordValue(max(1, time.Since(sentAt).Microseconds()))
}

func (w *stopwatch) stop(events int64) sent {
	return sent{
		events:    events,
		seconds:   time.Since(w.began).Seconds(),
		clientCPU: load.CPUSeconds() - w.cpu,
		p50:       float64(w.latency.ValueAtQuantile(50)) / 1000,
		p99:       float64(w.latency.ValueAtQuantile(99)) / 1000,
	}
}
