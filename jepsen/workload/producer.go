package workload

import (
	"context"
	"time"

	"penstock/jepsen/client"
	"penstock/jepsen/history"
)

// Producer hands an event to a client library. The result waits for the event's outcome. Its Ack counts only if that is Done.
type Producer func(ctx context.Context, p Payload) (await func() (history.Ack, client.Response))

// produce hands the events to the Producer until all are committed, and reports false if ctx ends first. Each event is an
// operation of its own, because the Producer chooses the requests. So the checkers judge what it tells its caller.
func (w *Writer) produce(ctx context.Context, s sent) bool {
	for ; ctx.Err() == nil; pause(ctx, 200*time.Millisecond) {
		ops := make([]history.Op, len(s.events))
		outcomes := make([]func() (history.Ack, client.Response), len(s.events))
		for i, e := range s.events {
			op := history.Op{F: history.Write, Channel: w.channel, IDs: s.ids[i : i+1], Sums: s.sums[i : i+1]}
			if s.traits != nil {
				op.Traits = s.traits[i : i+1]
			}
			ops[i] = w.rec.invoke(op)
			outcomes[i] = w.Producer(ctx, e)
		}

		committed := 0
		for i, await := range outcomes {
			ack, response := await()
			if response.Outcome == client.Done {
				ops[i].Acks = []history.Ack{ack}
				committed++
			}
			w.rec.complete(ops[i], response)
		}

		if committed == len(ops) {
			w.rec.env.acked(committed)
			return true
		}
	}
	return false
}
