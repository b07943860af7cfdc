package emit

import (
	"slices"

	"penstock/internal/delivery"
	"penstock/internal/untrusted"
)

// memory counts the bytes that the batches of a Run hold, and drops data that can be read again or is not essential.
type memory struct {
	limit      int // Config.MemoryBytes
	loaded     int // payload
	reloading  int // payload that is being read again
	remembered int // histories of attempts
}

// fits reports whether n more bytes of payload stay within the limit.
func (m *memory) fits(n int) bool { return m.loaded+m.reloading+n <= m.limit }

func (m *memory) full() bool { return !m.fits(1) }

// load gives the batch its payload, unless it has one.
func (m *memory) load(batch *trackedBatch, deliveries []Delivery) {
	if batch.deliveries == nil {
		batch.deliveries = deliveries
		batch.bytes = weight(deliveries)
		m.loaded += batch.bytes
	}
}

func (m *memory) unload(batch *trackedBatch) {
	if batch.deliveries != nil {
		m.loaded -= batch.bytes
		batch.deliveries = nil
	}
}

// shed drops a waiting batch's payload if over half the memory is in use. It is reloaded later.
func (m *memory) shed(batch *trackedBatch) {
	if m.loaded > m.limit/2 {
		m.unload(batch)
	}
}

// reserve accounts for a payload that is about to be reloaded, until unreserve.
func (m *memory) reserve(batch *trackedBatch) {
	if batch.deliveries == nil {
		batch.reserved = batch.bytes
		m.reloading += batch.reserved
	}
}

func (m *memory) unreserve(batch *trackedBatch) {
	m.reloading -= batch.reserved
	batch.reserved = 0
}

// historyKept bounds the attempts that are remembered for a dead letter.
const historyKept = 8

// remember adds an attempt to the history kept for a dead letter. When memory is short, only the latest
// attempt is kept, without the response body.
func (m *memory) remember(batch *trackedBatch, out Outcome, body untrusted.Text) {
	a := delivery.Attempt{
		At:     out.At,
		Class:  out.Class,
		Status: out.Status,
		Cause:  out.Cause,
		Reason: out.Reason,
		Body:   body,
	}

	if m.remembered > m.limit/2 {
		m.forget(batch)
		a.Body = untrusted.Text{}
	}
	if len(batch.history) == historyKept {
		m.remembered -= attemptBytes(batch.history[0])
		batch.history = slices.Delete(batch.history, 0, 1)
	}
	m.remembered += attemptBytes(a)
	batch.history = append(batch.history, a)
}

func (m *memory) forget(batch *trackedBatch) {
	for i := range batch.history {
		m.remembered -= attemptBytes(batch.history[i])
	}
	batch.history = nil
}

func (m *memory) forgetLatest(batch *trackedBatch) {
	if n := len(batch.history) - 1; n >= 0 {
		m.remembered -= attemptBytes(batch.history[n])
		batch.history = batch.history[:n]
	}
}

func attemptBytes(a delivery.Attempt) int { return 96 + len(a.Reason) + a.Body.Len() }

// weight estimates the memory used by the deliveries, in bytes. It includes their growth, so that the limit of a receive
// holds for what the worker gets.
func weight(deliveries []Delivery) int {
	n := 0
	for i := range deliveries {
		e := &deliveries[i].Event
		n += 384 + len(e.Data) + len(e.ID) + len(e.Source) + len(e.Type) + len(e.Subject)
		n += len(e.Time) + len(e.DataContentType) + len(e.DataSchema) + deliveries[i].Growth
		for _, x := range e.Extensions {
			n += 40 + len(x.Name) + len(x.Value)
		}
	}
	return n
}
