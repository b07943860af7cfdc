// Package demo is the sample shop of "penstock dev --demo": two channels, gentle traffic, and a receiver for their
// webhooks. The receiver rejects refunds until the user fixes it, so that there is something to see and to repair.
package demo

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"math/rand/v2"
	"net"
	"net/http"
	"sync"
	"time"

	"penstock/client"
	"penstock/internal/loop"
)

const (
	// The first orders are sent without a pause, so that there is already a failure when the user first looks.
	firstOrders   = 30
	orderInterval = 400 * time.Millisecond
	orderTimeout  = 10 * time.Second
)

// Demo is the sample shop, with the open port of its receiver.
type Demo struct {
	listener net.Listener
	receiver *Receiver
}

// Listen opens the receiver's port. The caller must call Close.
func Listen(address string, receiver *Receiver) (*Demo, error) {
	l, err := net.Listen("tcp", address)
	if err != nil {
		return nil, fmt.Errorf("receiver of the demo: %w", err)
	}
	return &Demo{listener: l, receiver: receiver}, nil
}

// Close frees the port.
func (d *Demo) Close() { _ = d.listener.Close() } // Run may have closed it

func (d *Demo) url() string { return "http://" + d.listener.Addr().String() }

// Guide tells the user what fails and how to fix it.
func (d *Demo) Guide() string {
	return fmt.Sprintf(`demo: a shop sends a few events a second, and its destination orders/billing rejects refunds
  fix it by clicks in the console, or from a terminal:
  see what is wrong:     penstock status
  fix the destination:   curl -X POST %s/fix
  send them again:       penstock dlq replay orders/billing --wait
  break it again:        curl -X POST %[1]s/break`, d.url())
}

// Channels returns the specs by name. Billing has no scheduled replays, because replaying is left to the user.
func (d *Demo) Channels() map[string]json.RawMessage {
	return map[string]json.RawMessage{
		"orders": fmt.Appendf(nil, `{"name": "orders", "semantics": "at-least-once", "order": "none", "emitters": [
			{"name": "billing", "kind": "webhook", "webhook": {"url": "%s/billing"}, "dead_letter": {"max_retries": 0}},
			{"name": "crm", "kind": "webhook", "webhook": {"url": "%[1]s/crm"}}]}`, d.url()),
		"shipments": fmt.Appendf(nil, `{"name": "shipments", "semantics": "at-least-once", "order": "key", "key_from": ["/order"], "emitters": [
			{"name": "tracking", "kind": "webhook", "webhook": {"url": "%s/tracking"}}]}`, d.url()),
	}
}

// Run receives webhooks and sends events until ctx ends. The channels must exist. It continues after a failed send, because
// users stop nodes and delete channels to see what happens. It passes the first failure of each series to onError.
func (d *Demo) Run(ctx context.Context, c *client.Client, onError func(error)) {
	server := &http.Server{Handler: d.receiver, ReadTimeout: 10 * time.Second}
	var serving sync.WaitGroup
	defer serving.Wait()
	defer server.Close()
	serving.Go(func() { _ = server.Serve(d.listener) }) // if it fails, the emitters say so

	orders := c.Producer("orders", "/shop", client.ProducerOptions{})
	shipments := c.Producer("shipments", "/shop", client.ProducerOptions{})
	defer orders.Close(ctx) // no event is left, because each send waits
	defer shipments.Close(ctx)

	run := time.Now().Unix()
	failing := false
	for n := 1; n <= firstOrders || loop.Sleep(ctx, orderInterval); n++ {
		err := sendOrder(ctx, orders, shipments, run, n)
		if err != nil && !failing && ctx.Err() == nil {
			onError(err)
		}
		failing = err != nil
	}
}

// sendOrder sends the events of order n. The run keeps their ids apart from those of an earlier start.
func sendOrder(ctx context.Context, orders, shipments *client.Producer, run int64, n int) (failed error) {
	ctx, cancel := context.WithTimeout(ctx, orderTimeout)
	defer cancel()

	send := func(to *client.Producer, eventType string) {
		data := fmt.Sprintf(`{"order":%d,"customer":"c-%d","amount":%d,"currency":"EUR"}`, 1000+n, 100+n%37, 5+rand.IntN(200))
		_, err := to.Send(ctx, client.Event{
			ID:   fmt.Sprintf("%s-%d-%d", eventType, run, 1000+n),
			Type: eventType,
			Time: time.Now().UTC().Truncate(time.Second),
			Data: json.RawMessage(data),
		})
		if err != nil {
			failed = errors.Join(failed, fmt.Errorf("send %s: %w", eventType, err))
		}
	}

	send(orders, "order.created")
	if n%2 == 0 {
		send(shipments, "shipment.sent")
	}
	if n%6 == 0 {
		send(orders, refund)
	}
	return failed
}
