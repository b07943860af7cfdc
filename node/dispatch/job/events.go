package job

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"time"

	"penstock/emit"
	"penstock/fsm"
	"penstock/internal/expr"
	"penstock/node/dispatch/deadletter"
	"penstock/node/dispatch/routing"
	"penstock/node/storage/logread"
)

// readEvents passes every remaining event of the job's range to c, as selected, skipped, too early or gone.
func (s *Service) readEvents(ctx context.Context, j *fsm.Job, c *cutter) error {
	offers := s.newOfferer(j, c)
	for next := j.Next; next <= j.Last && !c.stopped; {
		var failed error
		applied, _ := s.deps.Machine.Applied()
		err := s.history.Numbered(ctx, j.ChannelIndex, next, applied, nil, func(n logread.Numbered) bool {
			if failed = offers.offerRetained(ctx, n); failed != nil {
				return false
			}
			next = n.Seq + 1
			return next <= j.Last && !c.stopped
		})
		if next > j.Last || c.stopped {
			break
		}

		resume := min(s.deps.Machine.SeqFrom(j.ChannelIndex, s.readableFrom(err)), j.Last+1)
		if resume <= next {
			return fmt.Errorf("read sequence number %d: %w", next, cmp.Or(failed, err, errors.New("the log ends before it")))
		}

		c.open.results.Gone += resume - next
		next = resume
		c.cut(next)
	}
	return nil
}

// offerer decides what becomes of each event of a job over the log.
type offerer struct {
	*cutter
	machine   *fsm.Machine
	gate      *routing.Gate
	atStart   *logread.Reader
	timetable *emit.Timetable // nil if the job need not check due times
}

func (s *Service) newOfferer(j *fsm.Job, c *cutter) *offerer {
	o := &offerer{
		cutter:  c,
		machine: s.deps.Machine,
		gate:    s.deps.Filters.Gate(s.deps.Machine, j.EmitterRef),
		atStart: s.history.ForClients(func() time.Time { return time.Unix(0, j.Started) }),
	}

	// An operator who names one event means it, so that event is scheduled again even if it was cancelled.
	if e, ok := o.machine.Emitter(j.EmitterRef); ok && e.Spec.MayHaveDelayed() && j.Seq == 0 {
		o.timetable = emit.NewTimetable(&e.Spec, e.Order, emit.ExpressionDeps{Calendar: o.machine.Calendar})
	}
	return o
}

// offerRetained offers an event that a client could read when the job started. Any other counts as gone.
func (o *offerer) offerRetained(ctx context.Context, n logread.Numbered) (err error) {
	if n.Request.StampOf(n.I) < o.job.Since || n.Position().Index < o.job.FromIndex {
		o.skip(n.Seq, 1)
		return nil
	}

	// If the event was erased, the log may still have the original.
	retained := true
	if n.Erased() {
		n.Item, err = o.atStart.At(o.job.ChannelIndex, n.Position())
	} else {
		retained, err = o.atStart.Retains(ctx, n.Item)
	}

	switch {
	case errors.As(err, new(*logread.GoneError)), err == nil && !retained:
		o.open.results.Gone++
		return nil
	case err != nil:
		return err
	}

	it, err := deadletter.LoggedOf(n.Item, n.Seq)
	if err != nil {
		return err
	}
	return o.offer(ctx, it)
}

// offer adds an event of the log if the job and the emitter's present selection want it.
func (o *offerer) offer(ctx context.Context, it item) error {
	if it.Invalid || !o.job.SelectsType(it.Event.Type) {
		o.skip(it.Seq, 1)
		return nil
	}

	result, err := o.gate.Event(ctx, o.job, it.Event)
	switch {
	case err != nil:
		return err
	case result.Verdict == expr.NoMatch:
		o.skip(it.Seq, 1)
	case !o.machine.Resolved(o.job.EmitterRef, it.Seq):
		o.skipTooEarly(it.Seq)
	case result.Verdict == expr.Failed:
		o.reject(it, result.PoisonReason())
	default:
		return o.addIfDue(ctx, it)
	}
	return nil
}

// addIfDue skips a resolved event whose time had not come at the job's start. Such an event was usually cancelled, and
// sending it to the sink would schedule it again.
func (o *offerer) addIfDue(ctx context.Context, it item) error {
	if o.timetable == nil {
		o.add(it)
		return nil
	}

	due, err := o.timetable.Due(ctx, &it.Delivery, o.machine.Stamp())
	switch {
	case ctx.Err() != nil:
		return ctx.Err()
	case err != nil:
		o.reject(it, err.Error())
	case due > o.job.Started:
		o.skipTooEarly(it.Seq)
	default:
		o.add(it)
	}
	return nil
}

// readableFrom returns the index below which it is pointless to retry a failed read.
func (s *Service) readableFrom(err error) uint64 {
	if gone, ok := errors.AsType[*logread.GoneError](err); ok {
		return gone.First
	}
	if lost, ok := errors.AsType[*logread.LostError](err); ok {
		return lost.Index + 1
	}
	return s.deps.Machine.Horizon()
}
