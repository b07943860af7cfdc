package main

import (
	"context"
	"encoding/json"
	"errors"
	"time"

	"penstock/client"
)

// produce lets r.inFlight goroutines share one producer of the Go client. Each waits for its own event.
func (p *penstock) produce(ctx context.Context, r row, d time.Duration) (sent, error) {
	// The client outlasts the load, so that it finds the leader and connects only once.
	if p.producers == nil {
		var err error
		if p.producers, err = p.client(); err != nil {
			return sent{}, err
		}
	}
	producer := p.producers.Producer("bench", "/bench", client.ProducerOptions{})

	got, err := fromCallers(r, d, func(_ int, data []byte) error {
		_, err := producer.Send(ctx, client.Event{Type: "bench", Data: json.RawMessage(data)})
		return err
	})
	return got, errors.Join(err, producer.Close(ctx))
}
