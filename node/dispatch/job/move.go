package job

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"maps"
	"math"
	"slices"
	"time"

	"golang.org/x/time/rate"

	"penstock/emit"
	"penstock/event"
	"penstock/fsm"
	"penstock/fsm/command"
	"penstock/internal/loop"
	"penstock/node/dispatch/deadletter"
	"penstock/node/storage/logread"
)

// Queues commits the steps of move tasks.
type Queues interface {
	// Move takes events out of the task's queue and adds their copies to the named queue, in one command. After
	// emit.ErrNoQueue nothing has changed. After any other error, all or none have moved.
	Move(ctx context.Context, task *fsm.Job, queue string, events []emit.Delivery) error
}

// A page is the events that a move task reads before it commits. If the task has a rate, a page holds what that rate allows
// in pageTime.
const (
	defaultPageEvents = 256
	pageBytes         = 1 << 20 // the last event may exceed it
	pageTime          = 100 * time.Millisecond
)

// mover runs one move task. A page takes one command for each destination, and one for the cursor. A moved event is no longer
// pending, so the next owner can begin the page again.
type mover struct {
	Deps
	task    *fsm.Job
	cfg     emit.Config
	report  *report
	next    uint64          // the task's cursor
	pace    *rate.Limiter   // its burst is the size of a page
	blocked map[uint64]bool // the order keys of which an event stays in the queue
	hint    logread.Cursor

	timetable *emit.Timetable // nil until its first use
}

// move works on a move task until it ends or is paused, ctx ends, or an error occurs.
func (s *Service) move(ctx context.Context, j *fsm.Job, cfg emit.Config) error {
	m := mover{
		Deps:    s.deps,
		task:    j,
		cfg:     cfg,
		report:  newReport(s.deps, j.ID, cfg.Epoch),
		next:    j.Next,
		pace:    rate.NewLimiter(rate.Inf, s.deps.PageEvents),
		blocked: map[uint64]bool{},
	}
	if every := time.Duration(j.Interval); every > 0 {
		m.pace = rate.NewLimiter(rate.Every(every), min(max(1, int(pageTime/every)), m.PageEvents))
	}
	for _, key := range j.Blocked {
		m.blocked[key] = true
	}

	for m.next <= j.Last {
		// The task may have been started or resumed after a change or a pause (P18), and the state machine doesn't check
		// which runner moves a page. Run calls this again if the change is undone.
		if cfg.Outdated != nil && cfg.Outdated() {
			return nil
		}

		err := m.movePage(ctx)
		if now, _ := m.Machine.Job(j.ID); ctx.Err() != nil || now.State != command.JobRunning {
			return nil
		}
		if err != nil {
			return err
		}
	}
	return nil
}

func (m *mover) movePage(ctx context.Context) error {
	byQueue, next, err := m.readPage(ctx)
	if err != nil {
		return err
	}

	// If the cursor did not move, the queue's filter has not been evaluated for the next event yet.
	if next == m.next {
		return m.awaitVerdicts(ctx)
	}

	for _, queue := range slices.Sorted(maps.Keys(byQueue)) {
		if err := m.pace.WaitN(ctx, len(byQueue[queue])); err != nil {
			return err
		}
		if err := m.Queues.Move(ctx, m.task, queue, byQueue[queue]); err != nil {
			return fmt.Errorf("move to the queue %s: %w", queue, err)
		}
	}

	return m.advanceTo(ctx, next)
}

// advanceTo commits the results of the events before next.
func (m *mover) advanceTo(ctx context.Context, next uint64) error {
	m.report.finish(m.next, next)
	m.next = next
	return m.report.commit(ctx)
}

// awaitVerdicts waits a little for the verdict of the next event, or fails the rest of the task if it can't come. After too many
// failures of the filter, the verdicts wait until the queue has resolved them, which it can't while the task holds them.
func (m *mover) awaitVerdicts(ctx context.Context) error {
	next := m.next
	if undecided := m.Machine.UndecidedOf(m.task.EmitterRef); !undecided.AwaitsPoison || undecided.First > next {
		loop.Sleep(ctx, pollInterval)
		return nil
	}

	first, err := m.load(ctx, fsm.Batch{First: next, Last: next})
	if err != nil {
		return fmt.Errorf("read sequence number %d: %w", next, err)
	}

	left := m.task.Last + 1 - next
	m.report.Add(command.JobResults{
		Failed: left,
		Failures: []command.JobFailure{{
			Position: first.Position,
			Events:   uint32(min(left, math.MaxUint32)),
			Reason: "not moved: the queue's filter has failed for so many events that it evaluates no later ones; " +
				"correct the filter, let the queue run until it has passed the failed events, then start another move",
		}},
	})
	return m.advanceTo(ctx, m.task.Last+1)
}

// readPage returns the next events by their destination, and the cursor after them. It counts those that stay.
func (m *mover) readPage(ctx context.Context) (byQueue map[string][]emit.Delivery, next uint64, _ error) {
	byQueue = map[string][]emit.Delivery{}
	queue, _ := m.Machine.Emitter(m.task.EmitterRef)
	last := min(queue.DecidedSeq, m.task.Last)
	next = m.next

	var events int
	var bytes uint64
	pending := m.Machine.Batches(m.task.EmitterRef, next, m.PageEvents) // each is one event
	for _, b := range pending {
		if b.First > last {
			return byQueue, max(next, last+1), nil
		}

		it, err := m.load(ctx, b)
		if err != nil && m.Machine.Resolved(m.task.EmitterRef, b.First) {
			// The event was acknowledged in the meantime, so the log need not have it any more.
			next = b.First + 1
			continue
		}
		if err != nil {
			return nil, 0, fmt.Errorf("read sequence number %d: %w", b.First, err)
		}

		next = b.First + 1
		if to := m.destinationOf(&it); to != "" {
			// Copy the event, so that it does not keep its whole request in memory.
			it.Event = it.Event.Clone()
			byQueue[to] = append(byQueue[to], it.Delivery)
			events++
			bytes += it.Bytes
		}
		if events == m.pace.Burst() || bytes >= pageBytes {
			return byQueue, next, nil
		}
	}

	if len(pending) < m.PageEvents {
		next = max(next, last+1)
	}
	return byQueue, next, nil
}

func (m *mover) load(ctx context.Context, b fsm.Batch) (item, error) {
	var it item
	failed := errors.New("the log ends before it")
	applied, _ := m.Machine.Applied()
	err := m.Reader.Numbered(ctx, m.task.ChannelIndex, b.First, applied, &m.hint, func(n logread.Numbered) bool {
		it, failed = deadletter.LoggedOf(n.Item, n.Seq)
		return false
	})

	return it, cmp.Or(err, failed)
}

// destinationOf returns the queue to which an event moves. If the event stays, it counts that and returns "".
func (m *mover) destinationOf(it *item) string {
	results := &m.report.JobResults

	// Skip an event that no worker would receive, unless it holds its key.
	alone := fsm.Batch{First: it.Seq, Last: it.Seq}
	_, failed := m.Machine.Excluded(m.task.EmitterRef, alone)
	queue, _ := m.Machine.Emitter(m.task.EmitterRef)
	becomesPoison := len(failed) > 0 && !queue.Parking.Holds(alone, it.Seq, it.OrderKey)
	if it.Invalid || becomesPoison || it.Event.Addressees().Excludes(m.task.Emitter) {
		results.Skipped++
		return ""
	}

	// An event must not overtake an earlier one with the same key that stays in the queue.
	keys := emit.LaneKeys(m.cfg.Order, []emit.Delivery{it.Delivery})
	if len(keys) > 0 && m.blocked[keys[0]] {
		results.Skipped++
		return ""
	}

	source, _ := it.Event.Extension(event.ExtensionFrom)
	name := cmp.Or(m.task.Destination, source)
	switch to, exists := m.Machine.Queue(name); {
	case len(failed) > 0, !m.Machine.HeldForMove(m.task.EmitterRef, it.Seq), m.delayed(it):
		results.Skipped++
	case name == "":
		m.fail(it, "no redrive has brought it here, so it needs a destination")
	case !exists || to.Spec.Draining || to.EmitterRef == m.task.EmitterRef:
		m.fail(it, "the queue "+name+" is draining or removed")
	case !m.task.MayAddTo(to.ChannelIndex):
		m.fail(it, "the task was not authorized for the channel "+to.Channel+", which has the queue "+name)
	default:
		return name
	}

	for _, key := range keys {
		m.blocked[key] = true
		results.Blocked = append(results.Blocked, key)
	}
	return ""
}

// delayed reports whether the event still waited for its time at the task's start. Its copy would not wait for that.
func (m *mover) delayed(it *item) bool {
	// An event with a retry record has been received, or an operator has ended its delay.
	if _, offered := m.Machine.Retry(m.task.EmitterRef, it.Seq); offered {
		return false
	}

	if m.timetable == nil {
		m.timetable = emit.NewTimetable(&m.cfg.Emitter, m.cfg.Order, emit.ExpressionDeps{Calendar: m.Machine.Calendar})
	}

	// Due does not wait for a turn here, so it needs no context. If deliver_at fails, the event stays, and becomes poison
	// in its queue.
	due, err := m.timetable.Due(context.Background(), &it.Delivery, it.Accepted)
	return err != nil || due > m.task.Started
}

func (m *mover) fail(it *item, reason string) {
	m.report.Add(command.JobResults{Failed: 1, Failures: []command.JobFailure{{Position: it.Position, Events: 1, Reason: "not moved: " + reason}}})
}
