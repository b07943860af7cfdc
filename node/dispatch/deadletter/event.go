package deadletter

import (
	"penstock/emit"
	"penstock/event"
	"penstock/fsm"
	"penstock/node/storage/logread"
)

// Logged is an event that was read from the log to be sent again.
type Logged struct {
	emit.Delivery
	Bytes   uint64
	Invalid bool // it was accepted as poison
}

// LoggedOf returns the event of an item. It shares memory with the whole request.
func LoggedOf(it logread.Item, seq uint64) (Logged, error) {
	e, err := logread.Numbered{Item: it, Seq: seq}.Event()
	envelope := it.Request.Envelope(it.I)
	return Logged{
		Delivery: emit.Delivery{
			Seq:      seq,
			Position: it.Position(),
			Event:    e,
			OrderKey: envelope.OrderKey,
			Accepted: it.Request.StampOf(it.I),
		},
		Bytes:   uint64(envelope.Length),
		Invalid: envelope.Flags&event.FlagPoison != 0,
	}, err
}

// Load reads the event of a dead letter. It returns a copy, because the event would keep its whole request in memory.
func Load(r *logread.Reader, d *fsm.FailedDelivery) (Logged, error) {
	it, err := r.At(d.ChannelIndex, d.Position)
	if err != nil {
		return Logged{}, err
	}
	l, err := LoggedOf(it, d.Seq)
	l.Event = l.Event.Clone()
	return l, err
}
