package main

import (
	"context"
	"encoding/json"
	"errors"
	"net/http"
	"time"

	penstock "penstock/client"
	"penstock/jepsen/client"
	"penstock/jepsen/history"
	"penstock/jepsen/workload"
)

// writeWithProducer runs a writer whose events go through the Go producer.
func (r *run) writeWithProducer(stop, last context.Context, w *workload.Writer, channel, name string) {
	cfg := penstock.Config{Timeout: 12 * time.Second, Transport: &http.Transport{DialContext: r.dial}}
	for _, c := range r.clients {
		cfg.Addresses = append(cfg.Addresses, c.Base)
	}
	cluster := made(penstock.New(cfg))
	defer cluster.Close()

	producer := cluster.Producer(channel, "/jepsen/"+name, penstock.ProducerOptions{})
	w.Producer = func(ctx context.Context, p workload.Payload) func() (history.Ack, client.Response) {
		future := producer.Enqueue(ctx, penstock.Event{
			ID:      p.ID(),
			Type:    p.Type,
			Subject: p.Key,
			Data:    json.RawMessage(p.JSON()),
		})
		return func() (history.Ack, client.Response) { return producerOutcome(future.Wait()) }
	}

	must(w.Run(stop, last))
	must(producer.Close(last))
}

// producerOutcome records exactly what the producer reports, so that the checkers catch a wrong report.
func producerOutcome(receipt penstock.Receipt, err error) (history.Ack, client.Response) {
	switch _, notCommitted := errors.AsType[*penstock.NotCommittedError](err); {
	case notCommitted:
		return history.Ack{}, client.Response{Outcome: client.NotDone, Err: err}
	case err != nil:
		return history.Ack{}, client.Response{Outcome: client.Unknown, Err: err}
	case receipt.Duplicate:
		return history.Ack{ID: receipt.ID, DuplicateOf: receipt.Position.String()}, client.Response{Outcome: client.Done}
	}
	return history.Ack{ID: receipt.ID, Position: receipt.Position.String()}, client.Response{Outcome: client.Done}
}
