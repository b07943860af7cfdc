package logread

import (
	"context"
	"errors"
	"fmt"
	"time"

	"penstock/event"
	"penstock/fsm"
)

// ForClients returns a Reader that shares r's cache, and treats an event as deleted once no delivery, dead letter or
// retention.keep needs it. The log may hold it for much longer. Every route reads through such a Reader
// (docs/internals/design/retention.md#erasure).
//
// At, Scan, Resume and Before apply the rule. Callers of Step and Numbered, which must count all events, ask Retains.
// now is the cluster's time, so an event expires without a log entry.
func (r *Reader) ForClients(now func() time.Time) *Reader {
	clients := *r
	clients.now = now
	return &clients
}

// Retains reports whether r may return an accepted event.
func (r *Reader) Retains(ctx context.Context, it Item) (bool, error) {
	return (&retainer{Reader: r}).retains(ctx, it)
}

// retainer applies the retention rule during one scan of one channel. It reads the time once, and remembers the sequence
// number of the last event, because the next one is usually its neighbour.
type retainer struct {
	*Reader
	retention *fsm.Retention
	last      Numbered
}

// retains reports whether an event is still retained, because it is within the retention period or its payload is still
// needed.
func (r *retainer) retains(ctx context.Context, it Item) (bool, error) {
	if it.Erased() {
		return false, nil
	}
	if r.now == nil {
		return true, nil
	}

	channelIndex := it.Request.Header().ChannelIndex
	if r.retention == nil {
		r.retention = new(r.state.RetentionAt(channelIndex, r.now().UnixNano()))
	}
	switch {
	case it.Request.StampOf(it.I) > r.retention.KeptAfter:
		return true, nil
	case !r.retention.NeedsSome:
		return false, nil
	}

	seq, err := r.seqOf(ctx, channelIndex, it)
	switch {
	case errors.As(err, new(*LostError)):
		// The event cannot be numbered, and it may be a dead letter that an operator must see.
		return true, nil
	case errors.As(err, new(*GoneError)), errors.Is(err, ErrNoEvent):
		// The log was cut in the meantime, so the event remains only if it was carried.
		run, ok := r.state.CarriedAt(channelIndex, it.Position())
		seq, _ = run.SeqAt(it.Position())
		return ok && run.Position(seq) == it.Position() && r.state.NeedsPayload(channelIndex, seq), nil
	case err != nil:
		return false, err
	}
	return r.state.NeedsPayload(channelIndex, seq), nil
}

func (r *retainer) seqOf(ctx context.Context, channelIndex uint64, it Item) (seq uint64, err error) {
	switch {
	case it.Request == r.last.Request && it.I == r.last.I+1:
		seq = r.last.Seq + 1
	case it.Request == r.last.Request && it.I == r.last.I-1:
		seq = r.last.Seq - 1
	default:
		if seq, err = r.SeqAt(ctx, channelIndex, it.Position()); err != nil {
			return 0, err
		}
	}
	r.last = Numbered{Item: it, Seq: seq}
	return seq, nil
}

// Erased reports whether the event was carried without its content, because only its position was needed.
func (it Item) Erased() bool { return it.Request.Envelope(it.I).Erased() }

// ErasedError reports that a reader has asked for the content of an event, and found only its placeholder. That is a fault
// unless the event has been resolved since the reader chose it.
type ErasedError struct {
	Seq      uint64
	Position event.Position
}

func (e *ErasedError) Error() string {
	return fmt.Sprintf("the log has only a placeholder for event %d of the channel, at %s", e.Seq, e.Position)
}

// Event is like Request.Event, but returns an ErasedError for a placeholder, which would decode as an empty event. Use it for
// every event that may be sent, copied or judged by a filter.
func (n Numbered) Event() (event.Event, error) {
	if n.Erased() {
		return event.Event{}, &ErasedError{Seq: n.Seq, Position: n.Position()}
	}
	return n.Request.Event(n.I)
}

// KeptFrom returns an index from which on the channel has no expired event. It is 0 if r lets none expire.
func (r *Reader) KeptFrom(channelIndex uint64) uint64 {
	if r.now == nil {
		return 0
	}

	applied, _ := r.state.Applied()
	keptAfter := r.state.RetentionAt(channelIndex, r.now().UnixNano()).KeptAfter
	if last := r.state.EntryUpTo(channelIndex, applied, keptAfter); last > 0 {
		return last + 1
	}
	return 0
}

func (r *Reader) expired(it Item) *GoneError {
	index, channelIndex := it.Position().Index, it.Request.Header().ChannelIndex
	return &GoneError{Index: index, First: max(index+1, r.KeptFrom(channelIndex), r.state.HorizonOf(channelIndex))}
}

// At reads the channel's event at a position, even if it was carried. It returns a GoneError if it was deleted, and
// ErrNoEvent if it never existed.
func (r *Reader) At(channelIndex uint64, p event.Position) (Item, error) {
	it, err := r.storedAt(channelIndex, p)
	if err != nil {
		return it, err
	}

	retained, err := r.Retains(context.Background(), it)
	if err != nil {
		return Item{}, err
	}
	if !retained {
		return Item{}, r.expired(it)
	}
	return it, nil
}

// Scan calls fn for the channel's accepted events from a position through log index to, until fn returns
// false or ctx ends. It returns the position to continue from, which is never below from. It skips lost
// entries. An expired event yields a GoneError. So does a position below the channel's horizon, even if its event was carried: the
// events after it may be deleted.
func (r *Reader) Scan(ctx context.Context, channelIndex uint64, from event.Position, to uint64, fn func(Item) bool) (event.Position, error) {
	visit := retainedOnly{retainer: retainer{Reader: r}, ctx: ctx, fn: fn, exact: true}
	return visit.result(r.scanStored(ctx, channelIndex, from, to, visit.item))
}

// Resume is like Scan, but skips deleted events instead of failing. Below the first readable index it shows the
// carried events. The zero position starts at the oldest of them.
func (r *Reader) Resume(ctx context.Context, channelIndex uint64, from event.Position, to uint64, fn func(Item) bool) (event.Position, error) {
	visit := retainedOnly{retainer: retainer{Reader: r}, ctx: ctx, fn: fn}
	return visit.result(r.resumeStored(ctx, channelIndex, from, to, visit.item))
}

// retainedOnly wraps the callback of a forward scan, and passes it only the retained events.
type retainedOnly struct {
	retainer
	ctx   context.Context
	fn    func(Item) bool
	exact bool // an expired event ends the scan

	err   error
	errAt event.Position
}

func (v *retainedOnly) item(it Item) bool {
	retained, err := v.retains(v.ctx, it)
	if err == nil && !retained && v.exact {
		err = v.expired(it)
	}
	if err != nil {
		v.err = err
		v.errAt = it.Position()
		return false
	}
	return !retained || v.fn(it)
}

func (v *retainedOnly) result(next event.Position, err error) (event.Position, error) {
	if v.err != nil {
		return v.errAt, v.err
	}
	return next, err
}

// Before takes one step of a backward scan. It returns the channel's accepted events that precede a position most
// closely, newest first, and the position for the next step. That position is zero at the end. A step returns no event
// where it passes expired ones, so the events of two steps in a row are consecutive. It reads the events of at most one
// entry.
//
// Below the first readable index, it returns the carried events. It skips lost entries. The position must not be above
// the start of the entry after the applied one.
func (r *Reader) Before(ctx context.Context, in Range, p event.Position) (items []Item, next event.Position, err error) {
	items, next, err = r.storedBefore(ctx, in, p)

	// End the step where the events change from retained to expired, or the other way round.
	rule := retainer{Reader: r}
	firstRetained := false
	for i, it := range items {
		retained, err := rule.retains(ctx, it)
		if err != nil {
			return nil, p, err
		}
		if i == 0 {
			firstRetained = retained
		}
		if retained != firstRetained {
			next = items[i-1].Position()
			items = items[:i]
			break
		}
	}

	if !firstRetained {
		items = nil
	}
	return items, next, err
}
