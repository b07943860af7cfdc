package routing

import (
	"context"
	"errors"
	"log/slog"
	"slices"
	"time"

	"penstock/event"
	"penstock/fsm"
	"penstock/fsm/command"
	"penstock/internal/expr"
	"penstock/node/storage/logread"
)

// An emitter leaves its channel's turn when it reaches either limit, so that an expensive filter or transform delays only
// its own emitter.
const (
	turnEvents = 2048
	turnCost   = 2 * expr.MaxCost
)

// emitterFilter is one emitter's undecided range, with its selection.
type emitterFilter struct {
	fsm.Undecided
	selector  selector
	addressed selector // for the events that are addressed to the emitter: only its transform
	log       *slog.Logger

	served     time.Time // the start of its latest turn
	unreadable bool

	// unsupported is set once an expression has failed to compile. The events then wait for another owner or expression.
	unsupported bool
}

// noteRead logs when reads begin to fail.
func (f *emitterFilter) noteRead(err error) {
	if err != nil && !f.unreadable {
		f.log.Error("cannot read the events for the filter; they stay pending", "error", err)
	}
	f.unreadable = err != nil
}

// tally holds an emitter's verdicts of one turn.
type tally struct {
	filter   *emitterFilter
	verdicts command.VerdictRange
	cost     uint64
}

func (t *tally) finished() bool {
	v := &t.verdicts
	return t.filter.unsupported || v.Last == t.filter.Last || v.Last+1-v.First == turnEvents || t.cost >= turnCost
}

// turn is one use of a worker by a channel.
type turn struct {
	*Router
	began   time.Time
	tallies []*tally
}

// decide takes one turn for the emitters of a channel. It serves those first that have waited longest.
func (r *Router) decide(ctx context.Context, filters []*emitterFilter) (verdicts []command.VerdictRange, err error) {
	channel := filters[0].Channel
	if err := r.deps.Workers.slots.Acquire(ctx, channel); err != nil {
		return nil, err
	}
	defer r.deps.Workers.slots.Release(channel)

	t := turn{Router: r, began: time.Now()}
	slices.SortStableFunc(filters, func(a, b *emitterFilter) int { return a.served.Compare(b.served) })
	done := map[uint64]bool{}
	for _, f := range filters {
		if done[f.First] {
			continue
		}
		done[f.First] = true
		t.decideGroup(ctx, slices.DeleteFunc(slices.Clone(filters), func(other *emitterFilter) bool { return other.First != f.First }))
		if time.Since(t.began) >= turnTime {
			break
		}
	}

	for _, x := range t.tallies {
		if x.verdicts.Last >= x.verdicts.First {
			verdicts = append(verdicts, x.verdicts)
		}
	}
	return verdicts, ctx.Err()
}

// decideGroup serves emitters with the same first undecided event. They share the parsed events.
func (t *turn) decideGroup(ctx context.Context, group []*emitterFilter) {
	var active []*tally
	for _, f := range group {
		active = append(active, &tally{filter: f, verdicts: command.VerdictRange{
			EmitterRef: f.EmitterRef,
			Epoch:      f.Epoch,
			First:      f.First,
			Last:       f.First - 1,
		}})
	}
	t.tallies = append(t.tallies, active...)

	// The group has had its turn even if the read fails.
	group[0].served = t.began

	applied, _ := t.deps.Machine.Applied()
	cal := t.deps.Machine.Calendar()
	var decodeErr error
	err := t.deps.Reader.Numbered(ctx, group[0].ChannelIndex, group[0].First, applied, nil, func(n logread.Numbered) bool {
		var e event.Event
		if e, decodeErr = n.Event(); decodeErr != nil {
			return false
		}

		in := InputAt(t.deps.Machine, e, n.Position()).CommittedAt(cal.LimitFrom(n.Request.StampOf(n.I)))
		invalid := n.Request.Envelope(n.I).Flags&event.FlagPoison != 0
		for _, x := range active {
			// Stopping inside an event divides the group, so it is the last resort.
			t.decideEvent(x, in, &e, invalid)
			if time.Since(t.began) >= 2*turnTime || ctx.Err() != nil {
				return false
			}
		}

		active = slices.DeleteFunc(active, (*tally).finished)
		return len(active) > 0 && time.Since(t.began) < turnTime
	})

	if ctx.Err() != nil {
		return
	}
	for _, f := range group {
		f.noteRead(errors.Join(err, decodeErr))
	}
}

// decideEvent adds the verdict for the emitter's next event.
func (t *turn) decideEvent(x *tally, in *expr.Input, e *event.Event, invalid bool) {
	f, v := x.filter, &x.verdicts
	v.Last++
	f.served = t.began

	s := &f.selector
	switch to := e.Addressees(); {
	case to != "" && e.AwaitsFilter(f.Emitter):
	case to.Includes(f.Emitter):
		s = &f.addressed
	case to != "":
		return
	case invalid && !f.Selection.Draining:
		// Select an invalid event, because nobody would notice it if every filter missed it. It is only ever
		// sent by a replay, which evaluates the filter.
		v.Selected = append(v.Selected, v.Last)
		return
	}

	result, err := t.deps.Workers.evaluate(f.Channel, s, in)
	if err != nil {
		f.log.Error("cannot evaluate the emitter's expressions; its events stay pending", "error", err)
		f.unsupported = true
		v.Last-- // The event gets no verdict.
		return
	}

	x.cost += result.Cost
	switch result.Verdict {
	case expr.Match:
		v.Selected = append(v.Selected, v.Last)
	case expr.Failed:
		v.Selected = append(v.Selected, v.Last)
		v.Failed = append(v.Failed, v.Last)
	}
}
