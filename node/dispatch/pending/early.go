package pending

import (
	"maps"
	"sync"

	"penstock/internal/delivery"
)

// earlySends keeps an event from being cancelled and sent early at the same time. A cancellation skips the batches that
// an operator is sending, and a send waits for the cancellations of its emitter that began before it.
//
// The zero value is ready to use, and safe for concurrent use.
type earlySends struct {
	mu      sync.Mutex
	batches map[ID]earlySend // by their first event
	// cancels has the cancellations that are under way. Each channel is closed when its commit has ended.
	cancels map[chan struct{}]delivery.EmitterRef
}

// earlySend stays while an operator asks for the batch, and after that until the log has the batch's attempt.
type earlySend struct {
	requests   int
	delayEnded bool
}

// begin marks a batch until end is called, and returns the cancellations that the caller must wait for. It also forgets
// the earlier sends for which inLog reports that they need no mark any more.
func (x *earlySends) begin(batch ID, inLog func(ID) bool) (underWay []chan struct{}) {
	x.mu.Lock()
	defer x.mu.Unlock()

	if x.batches == nil {
		x.batches = map[ID]earlySend{}
	}
	maps.DeleteFunc(x.batches, func(first ID, send earlySend) bool { return send.requests == 0 && inLog(first) })

	send := x.batches[batch]
	send.requests++
	x.batches[batch] = send

	for done, ref := range x.cancels {
		if ref == batch.Ref {
			underWay = append(underWay, done)
		}
	}
	return underWay
}

// end follows each begin. The mark stays if any request may have ended the batch's delay.
func (x *earlySends) end(batch ID, delayEnded bool) {
	x.mu.Lock()
	defer x.mu.Unlock()

	send := x.batches[batch]
	send.requests--
	send.delayEnded = send.delayEnded || delayEnded
	x.batches[batch] = send

	if send == (earlySend{}) {
		delete(x.batches, batch)
	}
}

// beginCancel registers a cancellation until finish is called, and returns the batches that it must skip.
func (x *earlySends) beginCancel(ref delivery.EmitterRef) (skip map[ID]earlySend, finish func()) {
	x.mu.Lock()
	defer x.mu.Unlock()

	if x.cancels == nil {
		x.cancels = map[chan struct{}]delivery.EmitterRef{}
	}
	done := make(chan struct{})
	x.cancels[done] = ref

	return maps.Clone(x.batches), func() {
		x.mu.Lock()
		defer x.mu.Unlock()

		delete(x.cancels, done)
		close(done)
	}
}
