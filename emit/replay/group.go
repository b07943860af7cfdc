package replay

import (
	"context"
	"encoding/hex"
	"errors"
	"fmt"
	"time"

	"penstock/emit"
	"penstock/internal/chaos"
	"penstock/internal/delivery"
	"penstock/internal/loop"
	"penstock/internal/spec"
)

// Several parties can want the same dead letter at once: two operators, the scheduled scan, a job, and a discard on any node.
// Checking that the letter is open and then sending it would let two replays both send it, or let a discard succeed while the
// event is on its way. A lock on the owner would not be enough, because discards do not go through the owner. So a replay
// first claims the letter in the log, at the cost of a second commit:
//
//  1. It waits for its turn in the letter's lanes, and for a permit (Turn.Send).
//  2. It commits the claim, and reads the event from the log (Reserve).
//  3. It makes one attempt under the original batch id, so that the destination can recognize a duplicate.
//  4. It commits the outcome, which ends the claim, and closes the letter unless the attempt failed (finish).
//  5. It notes a failed attempt in the volume, which is only a copy. The record of a closed letter is pruned later.
//
// If the attempt is prevented after step 2, the claim is released. If the replay is interrupted between steps 3 and 4, nobody
// knows whether the event arrived. The letter then stays open, the operator gets the status unknown, and a later replay may
// send a duplicate. The abandoned claim ends with the epoch, or when the owner finds it (LetterStore.ReleaseStale).

// letterGroup is the Supplier of one attempt: a single letter, or the open letters of one batch.
type letterGroup struct {
	*Replayer
	replay *Replay
	claim  Claim
	report func(emit.ReplayStatus)

	letters     []OpenLetter
	batch       emit.Batch
	filtered    bool   // it is closed instead of sent
	claimed     bool   // the log has its claim
	undelivered string // describes its first letter that stays open
}

// errStatusesSet means that a group was not sent, and that the statuses of its letters have already been reported.
var errStatusesSet = errors.New("not sent")

func (g *letterGroup) seqs() []uint64 {
	seqs := make([]uint64, len(g.letters))
	for i := range g.letters {
		seqs[i] = g.letters[i].Seq
	}
	return seqs
}

// respond reports the status of one letter, and remembers the first letter that stays open.
func (g *letterGroup) respond(s emit.ReplayStatus) {
	closed := s.State == emit.ReplayDelivered || s.State == emit.ReplayResolved || s.State == emit.ReplayFiltered
	if g.undelivered == "" && !closed {
		g.undelivered = "dead letter " + s.ID + ", which was not delivered"
	}
	g.report(s)
}

// all reports the same status for every letter of the group.
func (g *letterGroup) all(state emit.ReplayState, detail string) {
	for _, l := range g.letters {
		g.respond(emit.ReplayStatus{ID: l.ID, State: state, Detail: detail})
	}
}

// buildBatch builds the group's batch under the original batch id. It keeps only the order keys of the events and not their
// payloads, because the group may wait for a long time. It fails if the channel needs those keys and they cannot be read.
func (g *letterGroup) buildBatch(ctx context.Context) error {
	first := g.letters[0]
	deliveries := make([]emit.Delivery, len(g.letters))
	for i, l := range g.letters {
		deliveries[i].Seq = l.Seq
	}
	g.batch = emit.Batch{
		ID:         first.BatchID,
		First:      first.Seq,
		Last:       deliveries[len(deliveries)-1].Seq,
		Deliveries: deliveries,
		Part:       first.Shared,
		Replay:     true,
	}

	if !g.claim.Scheduled {
		g.batch.Operation = hex.EncodeToString(g.claim.ID[:])
	}

	if g.cfg.Order == spec.OrderTotal {
		return nil
	}
	loaded, err := g.deps.Letters.Load(ctx, g.letters)
	if err != nil && g.cfg.Order == spec.OrderKey {
		return fmt.Errorf("its event cannot be read: %w", err)
	}
	for i := range loaded {
		deliveries[i].OrderKey = loaded[i].OrderKey
	}
	return nil
}

// send claims the letters, sends them, commits the outcome and updates the volume, in that order. It always ends the turn,
// and returns the error that prevented the attempt, if any. Each letter gets a status unless the attempt was merely
// throttled.
func (g *letterGroup) send(ctx context.Context, turn *Turn) error {
	defer func() { turn.End(g.undelivered) }()

	err := emit.ErrStopping
	if g.enter() {
		defer g.running.Done()
		err = turn.Send(ctx, g)
	}

	_, throttled := errors.AsType[keyThrottled](err)
	_, denied := errors.AsType[noPermit](err)
	switch {
	case err == nil, denied, throttled, errors.Is(err, errStatusesSet):
		// The statuses are already reported, or the letters will be tried later.
	case errors.Is(err, errCutOff):
		// The event may have arrived, so there is no outcome to commit. The claim is left to ReleaseStale.
		g.deps.Letters.Over(g.claim, g.seqs())
		g.all(emit.ReplayUnknown, "interrupted; look up the id for the result")
	default:
		if g.claimed {
			g.release(g.seqs())
		}
		g.all(emit.ReplayNotSent, emit.OneLine(err.Error()))
	}
	return err
}

// Ready implements Supplier. It closes filtered letters, because they need their turn but no attempt.
func (g *letterGroup) Ready() error {
	if g.deps.Paused != nil {
		if detail := g.deps.Paused(); detail != "" {
			g.all(emit.ReplayForbidden, detail)
			return errStatusesSet
		}
	}

	if !g.filtered {
		return nil
	}
	if err := g.claimAll(); err != nil {
		return err
	}
	g.finish(emit.Result{OK: true})
	return errStatusesSet
}

// Reserve implements Supplier. It claims the letters and loads their events. It runs only once the attempt has a permit, so
// a replay that is still waiting holds neither a claim nor a payload.
func (g *letterGroup) Reserve() error {
	if err := g.claimAll(); err != nil {
		return err
	}

	deliveries, err := g.deps.Letters.Load(g.replay.attempts, g.letters)
	if err != nil || len(deliveries) != len(g.letters) {
		g.log.Warn("cannot replay dead letter", "id", g.letters[0].ID, "error", err)
		return errors.New("the event cannot be read")
	}

	// A sink checks again if it has had to wait, as for the start of a plugin.
	g.batch.TooLate = func() bool { return g.claim.Scheduled && g.allExpired(g.replay.attempts, deliveries) }
	if g.batch.TooLate() {
		return errExpired
	}

	g.batch.Deliveries = deliveries
	return nil
}

// Settle implements Supplier.
func (g *letterGroup) Settle(charged AttemptResult) { g.finish(charged.Result) }

// claimAll claims all letters of g or none, because a part of a batch must not be sent under the id of the whole
// (withSiblings).
func (g *letterGroup) claimAll() error {
	ctx, cancel := context.WithTimeout(g.replay.attempts, emit.ProposeTimeout)
	defer cancel()

	states, err := g.deps.Letters.Claim(ctx, g.claim, g.seqs())
	if err == nil && len(states) != len(g.letters) {
		err = errors.New("incomplete response to the claim")
	}
	if err != nil {
		g.claimed = !errors.Is(err, emit.ErrStaleEpoch) // the claim may have been committed
		return err
	}

	var claimed []uint64
	for i, s := range states {
		if s == delivery.LetterOpen {
			claimed = append(claimed, g.letters[i].Seq)
		}
	}
	g.claimed = len(claimed) == len(g.letters)
	if g.claimed {
		return nil
	}

	// Some letters are unavailable, so release the others and report why the group was not sent.
	if len(claimed) > 0 {
		g.release(claimed)
	}
	for i, l := range g.letters {
		s := emit.ReplayStatus{ID: l.ID, State: stateOf(states[i])}
		if states[i] == delivery.LetterOpen {
			s = emit.ReplayStatus{ID: l.ID, State: emit.ReplayInProgress, Detail: "another dead letter of the same batch is unavailable"}
		}
		g.respond(s)
	}
	return errStatusesSet
}

func (g *letterGroup) release(seqs []uint64) {
	ctx, cancel := context.WithTimeout(context.WithoutCancel(g.attempts), emit.ProposeTimeout)
	defer cancel()
	if err := g.deps.Letters.Release(ctx, g.claim, seqs); err != nil {
		g.log.Warn("cannot release replay claims; they expire with the epoch", "error", err)
	}
}

// outcomeOf returns the outcome for a result, and the status for the operator, without its id.
func (g *letterGroup) outcomeOf(res emit.Result, at time.Time) (emit.Outcome, emit.ReplayStatus) {
	out := emit.Outcome{Kind: delivery.Replayed, Attempts: 1, At: at, Status: res.Status}
	state := emit.ReplayDelivered
	switch {
	case g.filtered:
		return emit.Outcome{Kind: delivery.Filtered, At: at}, emit.ReplayStatus{State: emit.ReplayFiltered, Detail: detailFiltered}
	case !res.OK:
		out.Kind = delivery.ReplayFailed
		out.Class = res.Class
		out.Cause = res.Cause
		out.Reason = emit.OneLine(res.Reason)
		state = emit.ReplayFailed
	case res.Deferred != nil:
		// The replay has appended a copy of the event, and the reason says where it is.
		out.Reason = res.Reason
	}
	return out, emit.ReplayStatus{State: state, Detail: out.Reason, Deferred: res.Deferred}
}

// MaxReasons limits how many outcomes carry a reason, so that the outcomes of the largest batch fit into one command.
// The volume still gets every reason.
const MaxReasons = 4096

// finish commits the outcomes, and only then reports the statuses and updates the volume, so that an operator is never told
// of a delivery that the replicated state does not have.
func (g *letterGroup) finish(res emit.Result) {
	at := g.cfg.Now()
	var outcomes []emit.Outcome
	for run, res := range res.Runs(g.batch.Deliveries) {
		out, _ := g.outcomeOf(res, at)
		if out.Kind == delivery.ReplayFailed {
			out.Fingerprint = g.cfg.FingerprintOf(&out, res.Body)
		}
		for _, p := range emit.ContiguousRanges(run) {
			if len(outcomes) >= MaxReasons {
				out.Reason = ""
			}
			out.First, out.Last = p.First, p.Last
			outcomes = append(outcomes, out)
		}
	}

	if !g.commit(outcomes) {
		return
	}
	chaos.Point("replay.after_outcome")

	results := make([]Result, len(g.letters))
	for i, l := range g.letters {
		res := res.Of(l.Seq)
		out, status := g.outcomeOf(res, at)
		status.ID = l.ID
		results[i] = Result{Letter: l, Closed: res.OK}
		if !res.OK {
			results[i].Letter.Redeliveries++
			results[i].Attempt = delivery.Attempt{
				At:     out.At,
				Class:  out.Class,
				Status: out.Status,
				Reason: out.Reason,
				Body:   res.Body,
			}
		}

		g.deps.Metrics.Replayed(g.cfg.Channel, g.cfg.Emitter.Name, status.State)
		if g.filtered {
			g.log.Info("dead letter closed as filtered", "id", l.ID)
		} else {
			g.log.Info("dead letter replayed", "id", l.ID, "result", status.State, "status", res.Status, "reason", out.Reason)
		}
		g.respond(status)
	}

	g.deps.Letters.Resolved(context.WithoutCancel(g.attempts), results)
}

// commit proposes the outcomes until they are committed, the epoch ends, or the attempts are cancelled. It reports whether
// they were committed. If not, it gives every letter the status unknown.
func (g *letterGroup) commit(outcomes []emit.Outcome) bool {
	for failures := 1; ; failures++ {
		err := errNoLease
		if g.deps.Lease.Valid() {
			ctx, cancel := context.WithTimeout(context.WithoutCancel(g.attempts), emit.ProposeTimeout)
			err = g.deps.Proposer.Propose(ctx, outcomes)
			cancel()
		}
		if err == nil {
			return true
		}

		if errors.Is(err, emit.ErrStaleEpoch) || g.replay.attempts.Err() != nil {
			g.log.Warn("cannot commit the outcome of a replay", "id", g.letters[0].ID, "outcome", outcomes[0].Kind.String(), "error", err)
			g.deps.Letters.Over(g.claim, g.seqs())
			g.all(emit.ReplayUnknown, "the outcome is not committed; look up the id for the result")
			return false
		}
		loop.Sleep(g.replay.attempts, loop.Backoff(20*time.Millisecond, 2*time.Second, failures))
	}
}
