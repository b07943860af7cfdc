package owner

import (
	"cmp"
	"slices"

	"penstock/emit"
	"penstock/event"
	"penstock/node/storage/logread"
)

const (
	// splitFrom is the number of events from which a second goroutine pays off.
	splitFrom = 2048
	// maxQueuedRequests bounds memory, because a queued event keeps its whole log entry alive.
	maxQueuedRequests = 64
)

// decoder turns events of the log into deliveries. It queues them, so that a large batch can use two cores.
// An emitter reads one batch at a time, and decompression would otherwise limit its rate.
type decoder struct {
	deliveries []emit.Delivery // complete after flush, unless err is set
	err        error

	queue    []logread.Numbered
	requests int // in queue
}

func newDecoder(expected int) decoder {
	return decoder{deliveries: make([]emit.Delivery, 0, expected), queue: make([]logread.Numbered, 0, expected)}
}

func (d *decoder) add(n logread.Numbered) {
	if len(d.queue) == 0 || d.queue[len(d.queue)-1].Request != n.Request {
		if d.requests == maxQueuedRequests {
			d.flush()
		}
		d.requests++
	}
	d.queue = append(d.queue, n)
}

func (d *decoder) flush() {
	done := len(d.deliveries)
	d.deliveries = slices.Grow(d.deliveries, len(d.queue))[:done+len(d.queue)]
	d.err = cmp.Or(d.err, decodeInHalves(d.deliveries[done:], d.queue))
	if d.err == nil && keepsMoreAlive(d.queue) {
		copyData(d.deliveries[done:])
	}

	clear(d.queue)
	d.queue = d.queue[:0]
	d.requests = 0
}

// keepsMoreAlive reports whether the buffers that the events share are over an eighth larger than the events. An
// emitter counts only the events against its memory.
func keepsMoreAlive(events []logread.Numbered) bool {
	counted, alive := 0, 0
	for i, n := range events {
		counted += int(n.Request.Envelope(n.I).Length)
		if i == 0 || events[i-1].Request != n.Request {
			alive += n.Request.KeptAlive()
		}
	}
	return alive > counted+counted/8
}

// copyData moves the data of the deliveries to one buffer of their own.
func copyData(deliveries []emit.Delivery) {
	size := 0
	for i := range deliveries {
		size += len(deliveries[i].Event.Data)
	}

	buffer := make([]byte, 0, size)
	for i := range deliveries {
		if data := &deliveries[i].Event.Data; *data != nil {
			from := len(buffer)
			buffer = append(buffer, *data...)
			*data = slices.Clip(buffer[from:])
		}
	}
}

func decodeInHalves(out []emit.Delivery, events []logread.Numbered) error {
	if len(events) < splitFrom {
		return decode(out, events)
	}

	half := len(events) / 2
	second := make(chan error, 1)
	go func() { second <- decode(out[half:], events[half:]) }()
	err := decode(out, events[:half])
	return cmp.Or(err, <-second)
}

func decode(out []emit.Delivery, events []logread.Numbered) (err error) {
	for i, n := range events {
		d := &out[i]
		envelope := n.Request.Envelope(n.I)
		if d.Event, err = n.Event(); err != nil {
			return err
		}
		d.Seq = n.Seq
		d.Position = n.Position()
		d.Accepted = n.Request.StampOf(n.I)
		d.OrderKey = envelope.OrderKey
		d.Poison = envelope.Flags&event.FlagPoison != 0
	}
	return nil
}
