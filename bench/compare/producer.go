package main

import (
	"context"
	"encoding/json"
	"errors"
	"sync"
	"time"

	"golang.org/x/sync/errgroup"

	"penstock/client"
)

// produce lets r.inFlight goroutines share one producer of the Go client. Each waits for its own event.
func (p *penstock) produce(ctx context.Context, r row, d time.Duration) (sent, error) {
	c, err := p.client()
	if err != nil {
		return sent{}, err
	}
	defer c.Close()
	producer := c.Producer("bench", "/bench", client.ProducerOptions{})

	var mu sync.Mutex // guards next and watch.latency
	next := r.payloads()
	watch := startStopwatch()

	var callers errgroup.Group
	for range r.inFlight {
		callers.Go(func() (err error) {
			for began := time.Now(); err == nil && began.Sub(watch.began) < d; began = time.Now() {
				mu.Lock()
				data := next()
				mu.Unlock()

				_, err = producer.Send(ctx, client.Event{Type: "bench", Data: json.RawMessage(data)})

				mu.Lock()
				watch.record(began)
				mu.Unlock()
			}
			return err
		})
	}

	err = errors.Join(callers.Wait(), producer.Close(ctx))
	return watch.stop(watch.latency.TotalCount()), err
}
