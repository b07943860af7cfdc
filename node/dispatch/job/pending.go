package job

import (
	"cmp"
	"context"
	"errors"
	"fmt"

	"penstock/emit"
	"penstock/fsm"
	"penstock/internal/delivery"
	"penstock/internal/spec"
	"penstock/node/storage/logread"
)

// maxPendingKeys limits the keys that a job remembers, which then take 9 MiB.
const maxPendingKeys = 1 << 18

// pendingKeys keeps a job on an ordered channel from overtaking the first delivery of an earlier event with the same key. That
// can only happen to an event that was never sent, such as a filtered one.
//
// It reads each pending event before the job's position once, so it reads nothing while the job stays before the emitter's
// backlog. A new owner of the job starts again at the oldest pending event. It is not safe for concurrent use.
type pendingKeys struct {
	machine *fsm.Machine
	reader  *logread.Reader
	emitter delivery.EmitterRef
	order   spec.Order
	limit   int // of latest

	scanned uint64 // the pending events up to this sequence number are known
	hint    logread.Cursor

	// latest has the last pending event of each key. The earlier ones are sent before it, so they need no entry.
	latest map[uint64]uint64
	// untracked spans the pending events whose keys did not fit into latest. It is empty if First is 0.
	untracked fsm.Batch
}

// obstacle returns the reason why the event must not be sent now, or "". Successive calls must have ascending events.
func (p *pendingKeys) obstacle(ctx context.Context, it item) (string, error) {
	key, ordered := p.keyOf(it.OrderKey)
	if !ordered {
		return "", nil
	}
	if err := p.scanUpTo(ctx, it.Seq-1); err != nil {
		return "", fmt.Errorf("read the pending events before sequence number %d: %w", it.Seq, err)
	}

	seq, tracked := p.latest[key]
	switch {
	case tracked && !p.machine.Resolved(p.emitter, seq):
		return "an earlier event with its key is still pending; replay it once that one is delivered or discarded", nil
	case !tracked && p.untracked.First != 0 && !p.machine.AllResolved(p.emitter, p.untracked.First, p.untracked.Last):
		return fmt.Sprintf("earlier events of more than %d keys are still pending; replay it once the emitter has caught up", p.limit), nil
	}
	return "", nil
}

// keyOf returns the key by which the emitter orders an event, or false if it doesn't order that event.
func (p *pendingKeys) keyOf(orderKey uint64) (key uint64, ordered bool) {
	keys := emit.LaneKeys(p.order, []emit.Delivery{{OrderKey: orderKey}})
	if len(keys) == 0 {
		return 0, false
	}
	return keys[0], true
}

// scanUpTo notes the keys of the pending events up to the sequence number last.
func (p *pendingKeys) scanUpTo(ctx context.Context, last uint64) error {
	for {
		first := p.machine.NextUnresolved(p.emitter, p.scanned+1, last)
		p.scanned = first - 1
		if first > last {
			return nil
		}

		// Stop before the next resolved event, which the log may no longer have.
		applied, _ := p.machine.Applied()
		err := p.reader.Numbered(ctx, p.emitter.ChannelIndex, first, applied, &p.hint, func(n logread.Numbered) bool {
			p.note(n.Seq, n.Request.Envelope(n.I).OrderKey)
			p.scanned = n.Seq
			return n.Seq < last && !p.machine.Resolved(p.emitter, n.Seq+1)
		})

		// A failed read doesn't matter if its event has been resolved in the meantime.
		if p.scanned < first && !p.machine.Resolved(p.emitter, first) {
			return cmp.Or(err, errors.New("the log ends before it"))
		}
	}
}

func (p *pendingKeys) note(seq, orderKey uint64) {
	key, ordered := p.keyOf(orderKey)
	if !ordered {
		return
	}

	if _, tracked := p.latest[key]; tracked || len(p.latest) < p.limit {
		p.latest[key] = seq
		return
	}
	if p.untracked.First == 0 {
		p.untracked.First = seq
	}
	p.untracked.Last = seq
}
