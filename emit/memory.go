package emit

import (
	"slices"

	"penstock/internal/delivery"
)

// memory counts the bytes that the batches of a Run keep, and drops those that can be read again or spared.
type memory struct {
	limit      int // Config.MemoryBytes
	loaded     int // payload
	reloading  int // payload that is being read again
	remembered int // histories of attempts
}

// fits reports whether n more bytes of payload stay within the limit.
func (m *memory) fits(n int) bool { return m.loaded+m.reloading+n <= m.limit }

func (m *memory) full() bool { return !m.fits(1) }

// load gives cs its payload, unless it has one.
func (m *memory) load(cs *batchState, deliveries []Delivery) {
	if cs.deliveries == nil {
		cs.deliveries, cs.bytes = deliveries, weight(deliveries)
		m.loaded += cs.bytes
	}
}

func (m *memory) unload(cs *batchState) {
	if cs.deliveries != nil {
		m.loaded -= cs.bytes
		cs.deliveries = nil
	}
}

// shed drops a waiting batch's payload if over half the memory is in use. It is reloaded later.
func (m *memory) shed(cs *batchState) {
	if m.loaded > m.limit/2 {
		m.unload(cs)
	}
}

// reserve accounts for a payload that is about to be reloaded, until unreserve.
func (m *memory) reserve(cs *batchState) {
	if cs.deliveries == nil {
		cs.reserved = cs.bytes
		m.reloading += cs.reserved
	}
}

func (m *memory) unreserve(cs *batchState) { m.reloading, cs.reserved = m.reloading-cs.reserved, 0 }

// historyKept bounds the attempts that are remembered for a dead letter.
const historyKept = 8

// remember adds an attempt to the history kept for a dead letter. When memory is short, only the latest
// attempt is kept, without the response body.
func (m *memory) remember(cs *batchState, out Outcome, body []byte) {
	a := delivery.Attempt{At: out.At, Class: out.Class, Status: out.Status, Reason: out.Reason, Body: body}
	if m.remembered > m.limit/2 {
		m.forget(cs)
		a.Body = nil
	}
	if len(cs.history) == historyKept {
		m.remembered -= attemptBytes(cs.history[0])
		cs.history = slices.Delete(cs.history, 0, 1)
	}
	m.remembered += attemptBytes(a)
	cs.history = append(cs.history, a)
}

func (m *memory) forget(cs *batchState) {
	for i := range cs.history {
		m.remembered -= attemptBytes(cs.history[i])
	}
	cs.history = nil
}

func attemptBytes(a delivery.Attempt) int { return 96 + len(a.Reason) + len(a.Body) }

// weight estimates the memory used by the deliveries, in bytes.
func weight(deliveries []Delivery) int {
	n := 0
	for i := range deliveries {
		e := &deliveries[i].Event
		n += 384 + len(e.Data) + len(e.ID) + len(e.Source) + len(e.Type) + len(e.Subject)
		for _, x := range e.Extensions {
			n += 40 + len(x.Name) + len(x.Value)
		}
	}
	return n
}
