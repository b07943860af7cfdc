package job

import (
	"cmp"
	"context"
	"errors"
	"fmt"

	"penstock/fsm"
	"penstock/internal/delivery"
	"penstock/internal/spec"
	"penstock/node/storage/logread"
)

// maxPendingKeys limits the keys that a job remembers, which then take 10 MiB.
const maxPendingKeys = 1 << 17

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
	limit   int // of byKey

	scanned uint64 // the pending events up to this sequence number are known
	hint    logread.Cursor

	byKey map[uint64]pendingEnds
	// untracked spans the pending events whose keys did not fit into byKey. It is empty if First is 0.
	untracked fsm.Batch
	// untrackedFailed is set once an event has failed because of those. Its key is unknown, so it stops all untracked keys.
	untrackedFailed bool
}

// pendingEnds has the sequence numbers of a key's first and last pending event. The emitter sends them in order, so the last one
// usually ends last. But it can be resolved early, as when it is cancelled, while the first is still stuck.
type pendingEnds struct {
	first, last uint64
	failed      bool // an event has failed behind these, and no later one may overtake that event either
}

// obstacle returns the reason why the event must not be sent, or "". If a pending event of its key is in the way, it also
// returns that key, which the job must keep blocked after a failover. Successive calls must have ascending events.
func (p *pendingKeys) obstacle(ctx context.Context, it item) (reason string, blocked []uint64, _ error) {
	key, ordered := laneOf(p.order, it.OrderKey)
	if !ordered {
		return "", nil, nil
	}
	if err := p.scanUpTo(ctx, it.Seq-1); err != nil {
		return "", nil, fmt.Errorf("read the pending events before sequence number %d: %w", it.Seq, err)
	}

	ends, tracked := p.byKey[key]
	if !tracked {
		mayOvertake := p.untracked.First != 0 && !p.machine.AllResolved(p.emitter, p.untracked.First, p.untracked.Last)
		if !mayOvertake && !p.untrackedFailed {
			return "", nil, nil
		}
		p.untrackedFailed = true
		return fmt.Sprintf("earlier events of more than %d keys are still pending; replay it once the emitter has caught up", p.limit), nil, nil
	}

	if !ends.failed {
		if p.machine.Resolved(p.emitter, ends.first) && p.machine.Resolved(p.emitter, ends.last) {
			return "", nil, nil
		}
		ends.failed = true
		p.byKey[key] = ends
	}
	return "an earlier event with its key is still pending; replay it once that one is delivered or discarded", []uint64{key}, nil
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
	key, ordered := laneOf(p.order, orderKey)
	if !ordered {
		return
	}

	if ends, tracked := p.byKey[key]; tracked || len(p.byKey) < p.limit {
		ends.first = cmp.Or(ends.first, seq)
		ends.last = seq
		p.byKey[key] = ends
		return
	}
	p.untracked.First = cmp.Or(p.untracked.First, seq)
	p.untracked.Last = seq
}
