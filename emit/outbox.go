package emit

import (
	"cmp"
	"context"
	"errors"
	"log/slog"
	"slices"
	"sync"
	"time"

	"penstock/internal/chaos"
	"penstock/internal/deferral"
	"penstock/internal/delivery"
	"penstock/internal/loop"
)

// outbox collects outcomes and commits them to the log. The loop goroutine calls its methods, except propose.
//
// A commit for each attempt would cost an fsync on every node for each request to the destination. So outcomes are collected
// for Config.OutcomeInterval, or for the shorter OutcomeLinger if the emitter is waiting for one of them. An emitter that
// pushes also defers a small proposal that nobody waits for (package deferral), so that it can share an entry with other
// commands. The price is that a crash forgets the outcomes that are still here, and the next Run repeats those attempts.
//
// The unit of the outbox is a report, which holds outcomes of one batch. Four terms describe reports and proposals:
//
//   - A report is awaited if it should be committed soon, because the emitter needs the commit to go on, or because
//     forgetting it in a crash would do more harm than an ordinary repeated attempt (see report.awaited).
//   - A report is concluding while its outcome is final, such as delivered or dead, but not committed yet.
//   - A proposal is deferred if the leader may hold it until another command needs a log entry, for at most deferral.Limit.
//   - To hurry is to give up these waits, by ending the deferral and proposing queued reports as soon as possible.
//
// Only one proposal runs at a time. That keeps the reports for a batch in order, and makes proposals grow with the load.
//
// A proposal that fails may have been committed all the same, so propose sends the same outcomes again until it knows. That
// is safe, because the state machine keeps the first final outcome of a delivery, and recognizes a repeated failure by its
// time (Outcome.At). propose gives up only when the epoch has ended or the Run is out of time to drain.
type outbox struct {
	cfg      *Config
	proposer Proposer
	lease    Lease
	meter    *meter
	log      *slog.Logger
	running  sync.WaitGroup
	done     chan error // the end of a proposal

	queued    []report
	since     time.Time // when the oldest of them began to wait
	awaited   int       // queued reports that the emitter is waiting for
	proposing []report
	// hurry is open while the running proposal is deferred, and nil otherwise. Closing it ends the deferral.
	hurry chan struct{}

	concluding int // final reports that are not committed yet
	committed  int // reports so far
	waiters    fifo[commitWaiter]
}

// commitWaiter is called once outbox.committed has reached its number.
type commitWaiter struct {
	reports int
	call    func()
}

// report holds outcomes of one batch that must be committed in the same proposal.
type report struct {
	batch    *trackedBatch
	kind     delivery.Kind
	outcomes []Outcome
	n        int // deliveries that it resolves
}

func newOutbox(cfg *Config, deps Deps, m *meter, log *slog.Logger) *outbox {
	return &outbox{cfg: cfg, proposer: deps.Proposer, lease: deps.Lease, meter: m, log: log, done: make(chan error, 1)}
}

// add queues a report for the next proposal. Reports for one batch are committed in order.
func (o *outbox) add(rep report) {
	for i := range rep.outcomes {
		rep.outcomes[i].Kind = rep.kind
	}
	rep.batch.unreported = 0

	if len(o.queued) == 0 {
		o.since = time.Now()
	}
	if rep.awaited() {
		o.awaited++
	}
	if rep.kind.Final() {
		o.concluding++
	}
	o.queued = append(o.queued, rep)
}

// note queues an outcome that leaves the batch pending: Failed or Attempted.
func (o *outbox) note(batch *trackedBatch, kind delivery.Kind, out Outcome) {
	o.add(report{batch: batch, kind: kind, outcomes: []Outcome{out}})
}

// afterCommit calls f on the loop goroutine once all reports so far are committed, and proposes them without delay. If
// the Run ends first, f is never called.
func (o *outbox) afterCommit(f func()) {
	o.waiters.push(commitWaiter{o.committed + len(o.proposing) + len(o.queued), f})
	o.notify()
}

func (o *outbox) notify() {
	for o.waiters.len() > 0 && o.waiters.front().reports <= o.committed {
		o.waiters.pop().call()
	}
}

// awaited reports whether the report should be committed soon. Only deliveries and failed attempts can wait, and not even
// those in these cases:
//
//   - A part of a batch was delivered, and the rest of the batch waits for that commit.
//   - An announced batch was delivered, which would count as lost after a crash.
//   - The destination rejected a batch, which would be sent again after a crash.
func (rep *report) awaited() bool {
	if rep.kind == delivery.Delivered {
		return rep.batch.pushed.partOf != nil || rep.batch.pushed.announced
	}

	// Ask the outcome and not the batch, whose next attempt may end before this report is committed.
	isRejection := func(out Outcome) bool { return delivery.RejectedForGood(out.Class, out.Cause) }
	return rep.kind != delivery.Failed || slices.ContainsFunc(rep.outcomes, isRejection)
}

// dropAnnouncements removes the at-most-once announcements that are not proposed yet, and returns their batches.
func (o *outbox) dropAnnouncements() (dropped []*trackedBatch) {
	o.queued = slices.DeleteFunc(o.queued, func(rep report) bool {
		if rep.kind == delivery.Attempted {
			dropped = append(dropped, rep.batch)
		}
		return rep.kind == delivery.Attempted
	})
	o.awaited -= len(dropped)
	return dropped
}

// empty reports whether everything is committed.
func (o *outbox) empty() bool { return len(o.queued) == 0 && o.proposing == nil }

// uncommitted returns the number of outcomes that are queued or being proposed.
func (o *outbox) uncommitted() (n int) {
	for _, rep := range slices.Concat(o.queued, o.proposing) {
		n += len(rep.outcomes)
	}
	return n
}

// due returns when a partly filled outbox must be proposed. ok is false if it is empty or a proposal is running. The wait is
// short if the emitter is waiting for one of the outcomes, such as an announcement or an outcome that frees a lane.
func (o *outbox) due() (at time.Time, ok bool) {
	if o.proposing != nil || len(o.queued) == 0 {
		return time.Time{}, false
	}
	if o.waiters.len() > 0 {
		return time.Time{}, true
	}
	if o.awaited > 0 {
		return o.since.Add(o.cfg.OutcomeLinger), true
	}
	return o.since.Add(o.cfg.OutcomeInterval), true
}

// flush starts a proposal if the outbox is full or due, or if hurry is set, as it is while the Run stops. The proposal is
// retried until ctx ends.
func (o *outbox) flush(ctx context.Context, now time.Time, hurry bool) {
	// Queued reports cannot pass the running proposal, so end its deferral as soon as one of them is needed.
	if o.hurry != nil && (hurry || !o.mayDefer()) {
		close(o.hurry)
		o.hurry = nil
	}

	at, ok := o.due()
	if !ok || (len(o.queued) < o.cfg.OutcomeBatch && now.Before(at) && !hurry) {
		return
	}

	if !hurry && o.mayDefer() {
		o.hurry = make(chan struct{})
		ctx = deferral.Until(ctx, o.hurry)
	}

	n := o.nextSize()
	o.proposing = o.queued[:n:n]
	o.queued = o.queued[n:]
	o.since = now

	// Sort into log order, because deliveries that are resolved in order only advance a mark in the state machine, while
	// each of the others costs a bit. The sort is stable, so the reports for one batch keep their order.
	slices.SortStableFunc(o.proposing, func(a, b report) int { return cmp.Compare(a.batch.first, b.batch.first) })
	outcomes := make([]Outcome, 0, n)
	for i := range o.proposing {
		rep := &o.proposing[i]
		outcomes = append(outcomes, rep.outcomes...)
		if rep.awaited() {
			o.awaited--
		}
	}
	o.running.Go(func() { o.done <- o.propose(ctx, outcomes) })
}

// maxDeferred is the number of deliveries that justifies a log entry of their own, so that an emitter with a backlog never
// waits for a deferral.
const maxDeferred = 64

// mayDefer reports whether nobody waits for the uncommitted reports. The workers of a queue wait for nearly all of them.
func (o *outbox) mayDefer() bool {
	if o.awaited > 0 || o.waiters.len() > 0 || o.cfg.Emitter.Queue != nil {
		return false
	}

	deliveries := 0
	for _, reports := range [...][]report{o.proposing, o.queued} {
		for i := range reports {
			deliveries += max(reports[i].n, 1)
			if deliveries >= maxDeferred {
				return false
			}
		}
	}
	return true
}

// positionsPerProposal keeps a proposal within the size of one command. Each outcome counts as a position too, so large batches
// reach it with their dead letters, or with the gaps that a filter leaves.
//
// A report is never divided, so the last one may exceed the limit by a whole batch. In the worst case that leaves only 2% of a
// command free, so neither this limit nor an outcome can grow much (TestTheLargestProposalFitsIntoOneCommand).
const positionsPerProposal = 16_384

// nextSize returns the number of queued reports that fit into one proposal.
func (o *outbox) nextSize() (n int) {
	for positions := 0; n < len(o.queued) && n < o.cfg.OutcomeBatch && positions <= positionsPerProposal; n++ {
		for _, out := range o.queued[n].outcomes {
			positions += 1 + len(out.Positions)
		}
	}
	return n
}

// ProposeTimeout bounds one proposal; after it the result is unknown and the same outcomes are proposed again.
const ProposeTimeout = 10 * time.Second

// propose retries until the outcomes are committed, and pauses while the lease is lost. It returns nil,
// ErrStaleEpoch, or the error of ctx.
func (o *outbox) propose(ctx context.Context, outcomes []Outcome) error {
	for failures := 0; ctx.Err() == nil; {
		if !o.lease.Valid() {
			select {
			case <-o.lease.Held():
			case <-ctx.Done():
			}
			continue
		}

		callCtx, cancel := context.WithTimeout(ctx, ProposeTimeout)
		err := o.proposer.Propose(callCtx, outcomes)
		cancel()
		if err == nil {
			chaos.Point("emit.after_outcome")
			o.meter.proposed("committed")
			if failures > 0 {
				o.log.Info("outcomes can be committed again")
			}
			return nil
		}
		if errors.Is(err, ErrStaleEpoch) {
			return err
		}

		o.meter.proposed("failed")
		failures++
		if failures == 1 {
			o.log.Warn("cannot commit outcomes; retrying", "error", err)
		}
		loop.Sleep(ctx, loop.Backoff(20*time.Millisecond, 2*time.Second, failures))
	}
	return ctx.Err()
}

// endProposal handles the result of the running proposal, which the loop has received from done. It returns the reports that
// are now committed. After an error it returns none, and queues the reports for the next proposal.
func (o *outbox) endProposal(err error) (committed []report) {
	reports := o.proposing
	o.proposing = nil
	o.hurry = nil

	if err != nil {
		o.requeue(reports)
		return nil
	}

	o.committed += len(reports)
	for i := range reports {
		if reports[i].kind.Final() {
			o.concluding--
		}
	}
	return reports
}

// requeue puts reports back ahead of the newer ones, because those of one batch must be committed in order.
func (o *outbox) requeue(reports []report) {
	o.queued = append(reports, o.queued...)
	for i := range reports {
		if reports[i].awaited() {
			o.awaited++
		}
	}
}
