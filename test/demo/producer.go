package main

import (
	"context"
	"fmt"
	"slices"
	"sync"
	"time"

	"penstock/client"
)

const (
	orderType  = "order.paid"
	refundType = "order.refunded"

	orderInterval = 10 * time.Millisecond
)

// producer sends events through the Go client, which retries each under its id until a node acknowledges it.
type producer struct {
	sender *client.Producer

	mu           sync.Mutex
	acknowledged []string      // event ids
	longestWait  time.Duration // for one acknowledgement
}

func newProducer(c *client.Client) *producer {
	return &producer{sender: c.Producer(channel, "/shop", client.ProducerOptions{})}
}

// sendOrders sends one order after another until done is closed. It never abandons an order, so Penstock has accepted
// exactly the acknowledged ones when it returns nil.
func (p *producer) sendOrders(ctx context.Context, done <-chan struct{}) error {
	ticker := time.NewTicker(orderInterval)
	defer ticker.Stop()

	for n := 1; ; n++ {
		if err := p.send(ctx, orderType, fmt.Sprint("order-", n)); err != nil {
			return err
		}

		select {
		case <-done:
			return nil
		case <-ticker.C:
		}
	}
}

func (p *producer) send(ctx context.Context, eventType, id string) error {
	began := time.Now()
	if _, err := p.sender.Send(ctx, client.Event{Type: eventType, ID: id, Data: map[string]int{"cents": 1200}}); err != nil {
		return fmt.Errorf("send %s: %w", id, err)
	}

	p.mu.Lock()
	defer p.mu.Unlock()
	p.acknowledged = append(p.acknowledged, id)
	p.longestWait = max(p.longestWait, time.Since(began))
	return nil
}

// ids returns the ids of the events that have been acknowledged so far.
func (p *producer) ids() []string {
	p.mu.Lock()
	defer p.mu.Unlock()
	return slices.Clone(p.acknowledged)
}

// takeLongestWait returns the longest wait for an acknowledgement since the previous call.
func (p *producer) takeLongestWait() time.Duration {
	p.mu.Lock()
	defer p.mu.Unlock()

	longest := p.longestWait
	p.longestWait = 0
	return longest
}
