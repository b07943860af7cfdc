package fsm

import (
	"testing"

	"github.com/stretchr/testify/require"

	"penstock/event"
	"penstock/fsm/command"
	"penstock/internal/delivery"
	"penstock/internal/spec"
)

// outcomeOf returns an outcome for one event of the request at index, which is the first of its channel.
func outcomeOf(index, seq uint64, kind delivery.Kind) command.Outcome {
	o := command.Outcome{First: seq, Last: seq, Kind: kind}
	if kind == delivery.Dead || kind == delivery.Poison {
		o.Positions = positions(index, uint32(seq-1), 1)
	}
	return o
}

// startJobBetween starts a job from one emitter to another, and returns its status.
func (r *harness) startJobBetween(from, to EmitterInfo, c command.JobStart) command.Status {
	c.ID = r.applyIntent(int(r.index))
	c.EmitterRef = from.EmitterRef
	c.Target = to.EmitterIndex
	return r.applyStatus(c)
}

// startReplayJob starts a job that replays the events of an emitter to that same emitter.
func (r *harness) startReplayJob(e EmitterInfo, c command.JobStart) command.Status {
	return r.startJobBetween(e, e, c)
}

func (r *harness) newestJob() Job { return r.m.Jobs()[len(r.m.Jobs())-1] }

// progressUpTo returns a report that moves the newest job's cursor to next.
func (r *harness) progressUpTo(next uint64) command.JobProgress {
	j := r.newestJob()
	e, _ := r.m.Emitter(j.TargetRef())
	return command.JobProgress{ID: j.ID, Epoch: e.Epoch, Node: e.Owner, From: j.Next, Next: next}
}

// A draining emitter takes no new events, and is removed once it has no pending event, dead letter or replay job. The
// cases differ in the outcome of its last event.
func TestADrainingEmitterStaysWhileAnythingNeedsIt(t *testing.T) {
	for _, c := range []struct {
		kind       delivery.Kind
		job, stays bool
	}{
		{kind: delivery.Failed, stays: true},
		{kind: delivery.Dead, stays: true},
		{kind: delivery.Poison, stays: true},
		{kind: delivery.Delivered, job: true, stays: true},
		{kind: delivery.Delivered},
		{kind: delivery.Lost},
	} {
		r := newOneEmitterHarness(t, batchesOf(1), noFilter)
		at := r.accept(2).Index
		r.report(r.info, outcomeOf(at, 1, delivery.Delivered), outcomeOf(at, 2, c.kind))
		if c.job {
			require.Equal(t, command.OK, r.startReplayJob(r.info, command.JobStart{FromLog: true}))
		}

		r.drain()

		// An emitter that is ready to leave asks for a tick at once, and that tick removes it.
		require.Equal(t, c.stays, r.reopen().NextTick() > r.stamp, "%+v", c)
		r.apply(command.Tick{})
		require.Equal(t, c.stays, len(r.m.Emitters()) == 1, "%+v", c)
	}
}

// An event that is being retried, is dead or is poison blocks the removal of its emitter and its channel. The Discard
// flag overrides that, and counts the event as discarded.
func TestEachKindOfOpenDeliveryKeepsItsEmitterAndIsCountedWhenDiscarded(t *testing.T) {
	for _, kind := range []delivery.Kind{delivery.Failed, delivery.Dead, delivery.Poison} {
		r := newOneEmitterHarness(t, batchesOf(1), noFilter)
		r.report(r.info, outcomeOf(r.accept(1).Index, 1, kind))

		without := channelOf("c")
		require.Equal(t, command.HasDeliveries, r.putChannel(without).Status, kind)
		require.Equal(t, command.HasDeliveries, statusOf(r.apply(command.ChannelDelete{Name: "c"})[0]), kind)

		r.putWith(command.ChannelPut{Spec: without.Canonical(), Discard: true})
		require.Equal(t, LedgerRow{Emitter: "e", EmitterIndex: r.info.EmitterIndex, Accepted: 1, Discarded: 1, Removed: true}, r.ledger("c")[0], kind)
	}
}

// Each assignment of an emitter to a node begins a new epoch. Commands that only the owner may send are rejected unless
// they name both the current node and the current epoch.
func TestEveryCommandOfAnOwnerNeedsBothItsEpochAndItsNode(t *testing.T) {
	// The emitter is in epoch 2. In each case the sender has the wrong epoch, or is not the owner.
	for _, c := range []struct {
		owner, node string
		epoch       uint64
	}{
		{owner: "n1", node: "n1", epoch: 1},
		{owner: "n1", node: "n1", epoch: 3},
		{owner: "n1", node: "n2", epoch: 2},
		{owner: "", node: "", epoch: 2},
	} {
		// A dead letter, a job and an undecided event give each command something to act on.
		r := newOneEmitterHarness(t, batchesOf(1), someFilter)
		at := r.accept(2).Index
		ref := r.info.EmitterRef
		r.reportVerdicts(1, 1, selecting(1))
		r.report(r.info, outcomeOf(at, 1, delivery.Dead))
		r.startReplayJob(r.info, command.JobStart{})
		r.apply(command.Assign{Items: []command.Assignment{{EmitterRef: ref, Node: c.owner, IfEpoch: 1}}})

		for _, cmd := range []command.Command{
			command.Outcomes{EmitterRef: ref, Epoch: c.epoch, Node: c.node, Outcomes: []command.Outcome{outcomeOf(at, 1, delivery.Replayed)}},
			command.Verdicts{Node: c.node, Items: []command.VerdictRange{{EmitterRef: ref, Epoch: c.epoch, First: 2, Last: 2}}},
			command.ReplayClaim{EmitterRef: ref, Epoch: c.epoch, Node: c.node, ID: intentID(1), Scheduled: true, Seqs: []uint64{1}},
			command.ReplayRelease{EmitterRef: ref, Epoch: c.epoch, Node: c.node, ID: intentID(1), Seqs: []uint64{1}},
			command.JobProgress{ID: r.newestJob().ID, Epoch: c.epoch, Node: c.node, From: 1, Next: 2},
		} {
			require.Equal(t, command.StaleEpoch, statusOf(r.apply(cmd)[0]), "%T, %+v", cmd, c)
		}
	}
}

// A replay job selects dead letters by time, log index and error, and its bounds are inclusive. It takes poison only
// with Force.
func TestAJobSelectsALetterUpToEachOfItsLimits(t *testing.T) {
	d := FailedDelivery{State: StateDead, Stamp: 10, Position: event.Position{Index: 5}, Class: delivery.ClassPermanent, Status: 404}
	for start, want := range map[*command.JobStart]bool{
		{Since: 10}:          true,
		{Since: 11}:          false,
		{FromIndex: 5}:       true,
		{FromIndex: 6}:       false,
		{Error: "404"}:       true,
		{Error: "400"}:       false,
		{Error: "4xx"}:       true,
		{Error: "5xx"}:       false,
		{Error: "permanent"}: true,
		{Error: "auth"}:      false,
	} {
		require.Equal(t, want, (&Job{JobStart: *start, Started: 10}).SelectsLetter(&d), "%+v", start)
	}

	require.False(t, (&Job{Started: 9}).SelectsLetter(&d), "it died after the start")

	d.State = StatePoison
	require.False(t, (&Job{Started: 10}).SelectsLetter(&d))
	require.True(t, (&Job{Started: 10, JobStart: command.JobStart{Force: true}}).SelectsLetter(&d))
}

// A single replay must first claim its dead letters. While a bulk replay job exists, the letters that it has yet to
// reach cannot be claimed, so none is sent twice at once.
func TestAJobAndAClaimExcludeEachOtherInExactlyTheRestOfTheRange(t *testing.T) {
	// The job has passed letters 1 and 2, and is paused with 3 and 4 left. The poison, 5, is not part of it.
	r := newHarness(t)
	e := r.withDeadLetters(4) // Events 1 to 4 are dead, and event 5 is poison.
	r.startReplayJob(e, command.JobStart{})
	require.Equal(t, command.OK, r.applyStatus(r.progressUpTo(3)))
	r.apply(command.JobControl{ID: r.newestJob().ID, State: command.JobPaused})

	// A scheduled replay gets no letter at all while the job exists.
	claim := claimOf(e, r.applyIntent(1000), 1)
	claim.Scheduled = true
	require.Equal(t, []delivery.LetterState{inProgress}, r.applyToLetters(claim).States)

	// An operator gets those outside the rest of the job's range.
	claim.Scheduled = false
	claim.Force = true
	claim.Seqs = []uint64{2, 3, 4, 5}
	require.Equal(t, []delivery.LetterState{granted, inProgress, inProgress, granted}, r.applyToLetters(claim).States)

	claim.Scheduled = true
	claim.Seqs = []uint64{2}
	require.Equal(t, []delivery.LetterState{inProgress}, r.applyToLetters(claim).States, "the same id, but another replay")
}

// A replay job reports progress as a step of its cursor. The step must start at the current cursor, and may neither go
// back nor overshoot the job's range.
func TestAJobsCursorMovesOnlyFromWhereItIsAndWithinItsRange(t *testing.T) {
	r := newHarness(t)
	e := r.withDeadLetters(4) // Events 1 to 4 are dead, and event 5 is poison.
	r.startReplayJob(e, command.JobStart{})
	r.apply(r.progressUpTo(2))

	// The cursor is at 2, and the range ends with 4.
	for _, c := range []struct{ from, next uint64 }{
		{from: 1, next: 4},
		{from: 3, next: 4},
		{from: 2, next: 1},
		{from: 2, next: 6},
	} {
		p := r.progressUpTo(c.next)
		p.From = c.from
		require.Equal(t, command.Malformed, r.applyStatus(p), c)
	}

	r.apply(r.progressUpTo(4))
	require.Equal(t, command.JobRunning, r.newestJob().State, "the last letter is left")

	r.apply(r.progressUpTo(5))
	require.Equal(t, command.JobDone, r.newestJob().State)
}

// A replay job resolves dead letters only when it resends them to the emitter at which they failed. Other jobs leave
// the delivery counts (the ledger) unchanged.
func TestOnlyAJobOverItsOwnDeadLettersClosesAny(t *testing.T) {
	// One job reads the log. The other sends dead letters to a second emitter, which has letters of the same events.
	for _, fromLog := range []bool{true, false} {
		r := newHarness(t)
		e := r.withDeadLetters(2)
		to := e
		if !fromLog {
			to = r.assignOwner(r.emitter("c", 1))
			r.report(to, command.Outcome{First: 1, Last: 3, Kind: delivery.Poison, Positions: positions(allLetters(r.m)[0].Position.Index, 0, 3)})
		}

		before := r.ledger("c")
		r.startJobBetween(e, to, command.JobStart{FromLog: fromLog, Force: true})
		p := r.progressUpTo(4)
		p.Resolved = []uint64{1}
		p.Filtered = []uint64{3}
		require.Equal(t, command.OK, r.applyStatus(p))

		require.Equal(t, before, r.ledger("c"))
	}
}

// A replay job reads from one emitter and sends to another. Neither can take part in a second job until it ends, even
// while it is paused.
func TestAnEmitterIsInOneJobAtATimeAsSourceOrTarget(t *testing.T) {
	r := newHarness(t)
	e := r.withDeadLetters(1) // Event 1 is dead, and event 2 is poison.
	r.putChannel(channelOf("c", singlesEmitter("f"), singlesEmitter("g"), singlesEmitter("h")))
	target := r.emitter("c", 1)
	idle := r.emitter("c", 2)

	require.Equal(t, command.OK, r.startJobBetween(e, target, command.JobStart{}))
	r.apply(command.JobControl{ID: r.newestJob().ID, State: command.JobPaused})

	for _, pair := range [][2]EmitterInfo{{e, idle}, {idle, e}, {target, idle}, {idle, target}} {
		require.Equal(t, command.TooMany, r.startJobBetween(pair[0], pair[1], command.JobStart{}), "%s to %s", pair[0].Emitter, pair[1].Emitter)
	}
	require.Equal(t, command.OK, r.startJobBetween(idle, idle, command.JobStart{}))
}

// An emitter that is being removed (draining) may replay its own dead letters, but accepts no replay from another
// emitter or from the log.
func TestADrainingEmitterTakesOnlyAJobOverItsOwnDeadLetters(t *testing.T) {
	r := newHarness(t)
	e := r.withDeadLetters(1) // Event 1 is dead, and event 2 is poison.
	c := channelOf("c", singlesEmitter("f"), singlesEmitter("g"))
	c.Emitters[0].Draining = true
	r.putChannel(c)

	require.Equal(t, command.Malformed, r.startJobBetween(r.emitter("c", 1), e, command.JobStart{}))
	require.Equal(t, command.Malformed, r.startReplayJob(e, command.JobStart{FromLog: true}))
	require.Equal(t, command.OK, r.startReplayJob(e, command.JobStart{}))
}

// Verdicts report which events of a range passed an emitter's filter. They may name only events in that range, and an
// event cannot be delivered before its verdict.
func TestVerdictsMustLieInTheirRangeAndMayNotBeAttemptedEarly(t *testing.T) {
	r := newOneEmitterHarness(t, batchesOf(1), someFilter)
	r.accept(4)
	r.reportVerdicts(1, 1, selecting(1))

	// The range is 2 to 3, and each case names an event outside it.
	for _, v := range []command.VerdictRange{
		{Selected: []uint64{1, 2}},
		{Selected: []uint64{2, 4}},
		{Selected: []uint64{2}, Failed: []uint64{1, 2}},
		{Selected: []uint64{2}, Failed: []uint64{2, 4}},
	} {
		v.EmitterRef = r.info.EmitterRef
		v.Epoch = r.info.Epoch
		v.First = 2
		v.Last = 3
		require.Equal(t, command.Malformed, r.applyStatus(command.Verdicts{Node: "n1", Items: []command.VerdictRange{v}}), "%+v", v)
	}

	require.Equal(t, command.Malformed, r.deliver(1, 2), "event 2 has no verdict yet")
}

// The state records the pending events for which the filter expression raised an error, and still has them after a
// restart.
func TestAFailedFilterIsRememberedUntilItsEventIsResolved(t *testing.T) {
	r := newOneEmitterHarness(t, batchesOf(1), someFilter)
	r.accept(3)
	for seq := uint64(1); seq <= 3; seq++ {
		v := command.VerdictRange{EmitterRef: r.info.EmitterRef, Epoch: r.info.Epoch, First: seq, Last: seq, Selected: []uint64{seq}, Failed: []uint64{seq}}
		r.apply(command.Verdicts{Node: "n1", Items: []command.VerdictRange{v}})
	}

	m := r.reopen()
	for seq := uint64(1); seq <= 3; seq++ {
		_, failed := m.Excluded(r.info.EmitterRef, Batch{seq, seq})
		require.Equal(t, []uint64{seq}, failed)
	}
}

// An event is judged by the filter, types and draining flag (the selection) that applied when it was accepted. So a
// replaced selection is stored until its events have been judged.
func TestEachPartOfAReplacedSelectionStillDecidesItsEventsAfterARestart(t *testing.T) {
	for _, old := range []spec.Selection{{Filter: "f"}, {Types: []string{"a", "b"}}, {Draining: true}} {
		r := newOneEmitterHarness(t, batchesOf(1), noFilter)
		r.spec.Types = old.Types
		r.spec.Draining = old.Draining
		r.setFilter(old.Filter)
		r.accept(1)
		r.reopen() // After this checkpoint, the next one saves only what changes below.

		r.spec.Types = nil
		r.spec.Draining = false
		r.setFilter(noFilter)
		r.accept(1)

		u := r.reopen().Undecided("n1")
		require.Len(t, u, 1)
		require.Equal(t, old, u[0].Selection)
		require.Equal(t, uint64(1), u[0].First)
		require.Equal(t, uint64(1), u[0].Last)
	}
}

// A failure that is reported twice adds its attempts only once. It also keeps the Attempted flag, by which an owner
// announces an at-most-once delivery before sending it.
func TestARetriedReportOfAFailureCountsOnceAndKeepsTheAnnouncement(t *testing.T) {
	r := newOneEmitterHarness(t, batchesOf(2), noFilter)
	at := r.accept(2).Index
	r.deliver(1, 1)

	failed := command.Outcome{First: 1, Last: 2, Kind: delivery.Failed, Attempts: 2, At: 5}
	r.report(r.info, command.Outcome{First: 1, Last: 2, Kind: delivery.Attempted}, failed, failed)

	got, _ := r.reopen().Retry(r.info.EmitterRef, 1)
	require.Equal(t, RetryInfo{Attempts: 2, FirstFailed: 5, LastFailed: 5, Attempted: true}, got)

	r.report(r.info, outcomeOf(at, 2, delivery.Dead))
	require.EqualValues(t, 2, allLetters(r.m)[0].Attempts)
}

// An owner commits Attempted before an at-most-once delivery, so that no successor sends the batch again. The flag must
// survive an outcome for only a part of the batch.
func TestAnAnnouncementLastsUntilItsWholeBatchIsResolved(t *testing.T) {
	for _, seq := range []uint64{1, 3} {
		r := newOneEmitterHarness(t, batchesOf(3), noFilter)
		r.accept(3)

		r.report(r.info, command.Outcome{First: 1, Last: 3, Kind: delivery.Attempted})
		r.deliver(seq, seq)

		got, _ := r.reopen().Retry(r.info.EmitterRef, 1)
		require.True(t, got.Attempted)
	}
}

// Given one dead letter, BatchLetters returns all unresolved dead letters that failed in the same batch.
func TestABatchOfLettersIsFoundWholeFromAnyOfThem(t *testing.T) {
	r := newOneEmitterHarness(t, batchesOf(4), noFilter)
	at := r.accept(8).Index

	// Events 1 to 4 die in one batch, and 5 to 8 in another. Then event 6 is replayed.
	for seq := uint64(1); seq <= 8; seq++ {
		o := outcomeOf(at, seq, delivery.Dead)
		o.Batch[15] = byte(1 + (seq-1)/4)
		r.report(r.info, o)
	}
	r.report(r.info, outcomeOf(at, 6, delivery.Replayed))

	for seq, want := range map[uint64][]uint64{1: {1, 2, 3, 4}, 4: {1, 2, 3, 4}, 5: {5, 7, 8}, 6: nil, 8: {5, 7, 8}} {
		var got []uint64
		for _, l := range r.m.BatchLetters(r.info.EmitterRef, seq) {
			got = append(got, l.Seq)
		}
		require.Equal(t, want, got, seq)
	}
}

// SettledBelow returns the first event that may still be sent, because it is pending or is a dead letter that could be
// replayed.
func TestNothingIsSettledFromTheFirstPendingEventOrOpenLetterOn(t *testing.T) {
	r := newOneEmitterHarness(t, batchesOf(1), noFilter)
	at := r.accept(4).Index

	// Each step builds on the ones before it.
	for _, c := range []struct {
		seq  uint64
		kind delivery.Kind
		want uint64
	}{
		{seq: 3, kind: delivery.Poison, want: 1},
		{seq: 1, kind: delivery.Dead, want: 1},
		{seq: 1, kind: delivery.Replayed, want: 2},
		{seq: 2, kind: delivery.Delivered, want: 3},
		{seq: 3, kind: delivery.Replayed, want: 4},
	} {
		r.report(r.info, outcomeOf(at, c.seq, c.kind))
		require.Equal(t, c.want, r.m.SettledBelow(r.info.EmitterRef), "%+v", c)
	}
}

func TestASourceCommitsOnlyToItsOwnChannelAndWhileItExists(t *testing.T) {
	r := newSourceHarness(t)
	other := r.putChannel(channelOf("other"))
	req := r.nextRequest(10)
	req.Body = requestOf(t, other.Index, other.Version, nil, "").Body
	require.Equal(t, command.NoSuchEmitter, r.commitSource(req))

	req = r.nextRequest(10)
	req.Epoch++
	require.Equal(t, command.StaleEpoch, r.commitSource(req))

	req = r.nextRequest(10)
	req.After++
	require.Equal(t, command.VersionMismatch, r.commitSource(req))

	// A source cannot be forgotten while it is in the spec, and cannot commit once it is removed.
	require.Equal(t, command.VersionMismatch, r.applyStatus(command.SourceForget{Source: req.Source, Revision: r.source().Revision}))

	r.putChannel(channelOf("c"))
	require.Equal(t, command.NoSuchEmitter, r.commitSource(r.nextRequest(10)))
}

// A decision to accept a source's missing records (a gap) names the revision that the operator saw, so it cannot apply
// to a different gap.
func TestAnOperatorSkipsOnlyTheGapThatWasShown(t *testing.T) {
	r, found := withGap(t)

	// The report's revision is from before the gap opened.
	require.Equal(t, command.VersionMismatch, r.applyStatus(command.GapDecision{Source: found.Source, Revision: found.Revision, Skip: true}))

	require.Equal(t, command.OK, r.decideGap(retryGap))
	require.Equal(t, command.VersionMismatch, r.decideGap(skipGap), "there is no gap")
	require.Equal(t, command.VersionMismatch, r.applyStatus(found), "a retried report opens no new gap")
	require.Zero(t, r.source().Gap)
}

// Of three dead letters that failed together, two are replayed. Only the remaining one may be copied forward in the log
// (carried), whichever it is.
func TestACarriedEventIsKeptForEachLetterThatIsStillOpen(t *testing.T) {
	for open := uint64(1); open <= 3; open++ {
		r := newOneEmitterHarness(t, batchesOf(1), noFilter)
		at := positions(r.accept(3).Index, 0, 3)
		r.report(r.info, command.Outcome{First: 1, Last: 3, Kind: delivery.Poison, Positions: at})
		for seq := uint64(1); seq <= 3; seq++ {
			if seq != open {
				r.report(r.info, command.Outcome{First: seq, Last: seq, Kind: delivery.Replayed})
			}
		}

		for seq := uint64(1); seq <= 3; seq++ {
			want := command.NotNeeded
			if seq == open {
				want = command.OK
			}
			require.Equal(t, want, r.carry(r.carryCommand("c", seq, seq, notCarried, at)), "event %d while %d is open", seq, open)
		}
	}
}

// statusOf reads the status of any result. It follows the kind and the version.
func statusOf(result []byte) command.Status { return command.Status(result[2]) }
