package owner

import (
	"errors"

	"penstock/emit"
	"penstock/event"
	"penstock/node/logread"
)

// splitFrom is the number of events from which a second goroutine pays off.
const splitFrom = 2048

// decodeAll turns events of the log into deliveries. A large compaction gets two cores, because an emitter reads one
// compaction at a time, and decompression would limit its rate.
func decodeAll(events []logread.Numbered) ([]emit.Delivery, error) {
	out := make([]emit.Delivery, len(events))
	if len(events) < splitFrom {
		return out, decode(out, events)
	}
	half, second := len(events)/2, make(chan error, 1)
	go func() { second <- decode(out[half:], events[half:]) }()
	err := decode(out, events[:half])
	return out, errors.Join(err, <-second)
}

func decode(out []emit.Delivery, events []logread.Numbered) (err error) {
	for i, n := range events {
		d, envelope := &out[i], n.Batch.Envelope(n.I)
		if d.Event, err = n.Batch.Event(n.I); err != nil {
			return err
		}
		d.Seq, d.Position, d.Accepted = n.Seq, n.Position(), n.Batch.StampOf(n.I)
		d.OrderKey, d.Poison = envelope.OrderKey, envelope.Flags&event.FlagPoison != 0
	}
	return nil
}
