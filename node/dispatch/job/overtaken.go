package job

import (
	"cmp"
	"context"

	"penstock/emit"
	"penstock/fsm"
	"penstock/internal/delivery"
	"penstock/internal/spec"
	"penstock/node/storage/logread"
)

// maxLookBack is the number of a channel's latest events that a job reads to learn whether poison has been overtaken.
const maxLookBack = 1 << 20

// laterEvents tells whether poison on an ordered channel has been overtaken. Poison doesn't hold its key, so a replay could
// write an old value over a newer one. A later event of the key counts unless it has failed too, or waits behind a parked one.
//
// It reads each event once. Whatever it can't read or remember counts as having overtaken. It is not safe for concurrent use.
type laterEvents struct {
	machine *fsm.Machine
	reader  *logread.Reader
	emitter delivery.EmitterRef
	order   spec.Order
	limit   int // of byKey

	unknownUpTo uint64 // the events up to here were not read
	scanned     uint64
	hint        logread.Cursor

	byKey      map[uint64]keyProgress
	overflowed bool // some keys are missing from byKey
}

type keyProgress struct {
	lastPassed uint64 // the key's last event that has been sent, or is free to be
	parked     bool
}

func (s *Service) newLaterEvents(emitter delivery.EmitterRef, order spec.Order) *laterEvents {
	return &laterEvents{
		machine: s.deps.Machine,
		reader:  s.history,
		emitter: emitter,
		order:   order,
		limit:   cmp.Or(s.deps.PendingKeys, maxPendingKeys),
		byKey:   map[uint64]keyProgress{},
	}
}

// mayHaveOvertaken judges the poison of one event. Successive calls must have ascending batches. An error means that ctx has ended.
func (l *laterEvents) mayHaveOvertaken(ctx context.Context, it item) (bool, error) {
	key, ordered := laneOf(l.order, it.OrderKey)
	if !ordered {
		return false, nil
	}

	l.scanAfter(ctx, it.Seq)
	progress, tracked := l.byKey[key]
	return it.Seq < l.unknownUpTo || progress.lastPassed > it.Seq || (l.overflowed && !tracked), ctx.Err()
}

// scanAfter notes the events from the one after seq to the end of the channel.
func (l *laterEvents) scanAfter(ctx context.Context, seq uint64) {
	ch, _ := l.machine.ChannelByIndex(l.emitter.ChannelIndex)
	l.scanned = max(l.scanned, seq)
	if ch.Seq > l.scanned+maxLookBack {
		l.scanned = ch.Seq - maxLookBack
		l.unknownUpTo = l.scanned
	}
	if l.scanned >= ch.Seq {
		return
	}

	// The events that a failed read leaves out become unknown, so its error doesn't matter.
	applied, _ := l.machine.Applied()
	_ = l.reader.Numbered(ctx, l.emitter.ChannelIndex, l.scanned+1, applied, &l.hint, func(n logread.Numbered) bool {
		if n.Seq > l.scanned+1 || n.Erased() {
			l.unknownUpTo = n.Seq
		}
		l.note(n.Seq, n.Request.Envelope(n.I).OrderKey)
		l.scanned = n.Seq
		return n.Seq < ch.Seq
	})
	if l.scanned < ch.Seq {
		l.scanned, l.unknownUpTo = ch.Seq, ch.Seq
	}
}

func (l *laterEvents) note(seq, orderKey uint64) {
	key, ordered := laneOf(l.order, orderKey)
	if _, failed := l.machine.DeadLetterOf(l.emitter, seq); failed || !ordered {
		return
	}

	progress, tracked := l.byKey[key]
	if !tracked && len(l.byKey) >= l.limit {
		l.overflowed = true
		return
	}

	pending := !l.machine.Resolved(l.emitter, seq)
	if pending && !progress.parked {
		retry, _ := l.machine.Retry(l.emitter, seq)
		progress.parked = retry.Parked
	}
	if !pending || !progress.parked {
		progress.lastPassed = seq
	}
	l.byKey[key] = progress
}

// laneOf returns the key by which an emitter orders an event, or false if it doesn't order that event.
func laneOf(order spec.Order, orderKey uint64) (key uint64, ordered bool) {
	keys := emit.LaneKeys(order, []emit.Delivery{{OrderKey: orderKey}})
	if len(keys) == 0 {
		return 0, false
	}
	return keys[0], true
}
