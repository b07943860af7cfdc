package fsm

import (
	"testing"

	"github.com/stretchr/testify/require"

	"penstock/event"
	"penstock/fsm/command"
	"penstock/internal/delivery"
	"penstock/internal/spec"
)

// ended returns an outcome for one event of the request at index, which is the first of its channel.
func ended(index, seq uint64, kind delivery.Kind) command.Outcome {
	o := command.Outcome{First: seq, Last: seq, Kind: kind}
	if kind == delivery.Dead || kind == delivery.Poison {
		o.Positions = positions(index, uint32(seq-1), 1)
	}
	return o
}

// jobOn starts a job from one emitter to another, and returns its status.
func (r *harness) jobOn(from, to EmitterInfo, c command.JobStart) command.Status {
	c.ID, c.EmitterRef, c.Target = r.applyIntent(int(r.index)), from.EmitterRef, to.EmitterIndex
	return r.plain(c)
}

func (r *harness) newestJob() Job { return r.m.Jobs()[len(r.m.Jobs())-1] }

// progressOf moves the newest job's cursor to next.
func (r *harness) progressOf(next uint64) command.JobProgress {
	j := r.newestJob()
	e, _ := r.m.Emitter(j.TargetRef())
	return command.JobProgress{ID: j.ID, Epoch: e.Epoch, Node: e.Owner, From: j.Next, Next: next}
}

func TestADrainingEmitterStaysWhileAnythingNeedsIt(t *testing.T) {
	for _, c := range []struct {
		kind       delivery.Kind
		job, stays bool
	}{
		{delivery.Failed, false, true}, {delivery.Dead, false, true}, {delivery.Poison, false, true}, {delivery.Delivered, true, true},
		{delivery.Delivered, false, false}, {delivery.Lost, false, false},
	} {
		r := newRouted(t, 1, "")
		at := r.accept(2).Index
		r.report(r.info, ended(at, 1, delivery.Delivered), ended(at, 2, c.kind))
		if c.job {
			require.Equal(t, command.OK, r.jobOn(r.info, r.info, command.JobStart{FromLog: true}))
		}
		r.spec.Draining = true
		r.setFilter("")
		require.Equal(t, c.stays, r.reopen().NextTick() > r.stamp, "%+v", c)
		r.apply(command.Tick{})
		require.Equal(t, c.stays, len(r.m.Emitters()) == 1, "%+v", c)
	}
}

func TestEachKindOfOpenDeliveryKeepsItsEmitterAndIsCountedWhenDiscarded(t *testing.T) {
	for _, kind := range []delivery.Kind{delivery.Failed, delivery.Dead, delivery.Poison} {
		r := newRouted(t, 1, "")
		r.report(r.info, ended(r.accept(1).Index, 1, kind))
		without := channelOf("c")
		require.Equal(t, command.HasDeliveries, r.put(without).Status, kind)
		require.Equal(t, command.HasDeliveries, statusOf(r.apply(command.ChannelDelete{Name: "c"})[0]), kind)
		r.putWith(command.ChannelPut{Spec: without.Canonical(), Discard: true})
		require.Equal(t, LedgerRow{Emitter: "e", EmitterIndex: r.info.EmitterIndex, Accepted: 1, Discarded: 1, Removed: true}, r.ledger("c")[0], kind)
	}
}

func TestEveryCommandOfAnOwnerNeedsBothItsEpochAndItsNode(t *testing.T) {
	for _, c := range []struct {
		owner, node string
		epoch       uint64
	}{{"n1", "n1", 1}, {"n1", "n1", 3}, {"n1", "n2", 2}, {"", "", 2}} {
		r := newRouted(t, 1, "f")
		at, ref := r.accept(2).Index, r.info.EmitterRef
		r.decide(1, 1, 1)
		r.report(r.info, ended(at, 1, delivery.Dead))
		r.jobOn(r.info, r.info, command.JobStart{})
		r.apply(command.Assign{Items: []command.Assignment{{EmitterRef: ref, Node: c.owner, IfEpoch: 1}}})
		for _, cmd := range []command.Command{
			command.Outcomes{EmitterRef: ref, Epoch: c.epoch, Node: c.node, Outcomes: []command.Outcome{ended(at, 1, delivery.Replayed)}},
			command.Verdicts{Node: c.node, Items: []command.VerdictRange{{EmitterRef: ref, Epoch: c.epoch, First: 2, Last: 2}}},
			command.ReplayClaim{EmitterRef: ref, Epoch: c.epoch, Node: c.node, ID: intentID(1), Scheduled: true, Seqs: []uint64{1}},
			command.ReplayRelease{EmitterRef: ref, Epoch: c.epoch, Node: c.node, ID: intentID(1), Seqs: []uint64{1}},
			command.JobProgress{ID: r.newestJob().ID, Epoch: c.epoch, Node: c.node, From: 1, Next: 2},
		} {
			require.Equal(t, command.StaleEpoch, statusOf(r.apply(cmd)[0]), "%T, %+v", cmd, c)
		}
	}
}

func TestAJobSelectsALetterUpToEachOfItsLimits(t *testing.T) {
	d := FailedDelivery{State: StateDead, Stamp: 10, Position: event.Position{Index: 5}, Class: delivery.ClassPermanent, Status: 404}
	for start, want := range map[command.JobStart]bool{
		{Since: 10}: true, {Since: 11}: false, {FromIndex: 5}: true, {FromIndex: 6}: false,
		{Error: "404"}: true, {Error: "400"}: false, {Error: "4xx"}: true, {Error: "5xx"}: false, {Error: "permanent"}: true, {Error: "auth"}: false,
	} {
		require.Equal(t, want, (&Job{JobStart: start, Started: 10}).SelectsLetter(&d), "%+v", start)
	}
	require.False(t, (&Job{Started: 9}).SelectsLetter(&d), "it died after the start")
	d.State = StatePoison
	require.False(t, (&Job{Started: 10}).SelectsLetter(&d))
	require.True(t, (&Job{Started: 10, JobStart: command.JobStart{Force: true}}).SelectsLetter(&d))
}

func TestAJobAndAClaimExcludeEachOtherInExactlyTheRestOfTheRange(t *testing.T) {
	r := newHarness(t)
	e := r.buried(4)
	r.jobOn(e, e, command.JobStart{})
	require.Equal(t, command.OK, r.plain(r.progressOf(3)))
	r.apply(command.JobControl{ID: r.newestJob().ID, State: command.JobPaused})
	claim := claimOf(e, r.applyIntent(1000), 1)
	claim.Scheduled = true
	require.Equal(t, []delivery.LetterState{inProgress}, r.letters(claim).States)
	claim.Scheduled, claim.Force, claim.Seqs = false, true, []uint64{2, 3, 4, 5}
	require.Equal(t, []delivery.LetterState{done, inProgress, inProgress, done}, r.letters(claim).States)
	claim.Scheduled, claim.Seqs = true, []uint64{2}
	require.Equal(t, []delivery.LetterState{inProgress}, r.letters(claim).States, "the same id, but another replay")
}

func TestAJobsCursorMovesOnlyFromWhereItIsAndWithinItsRange(t *testing.T) {
	r := newHarness(t)
	e := r.buried(4)
	r.jobOn(e, e, command.JobStart{})
	r.apply(r.progressOf(2))
	for _, c := range [][2]uint64{{1, 4}, {3, 4}, {2, 1}, {2, 6}} {
		p := r.progressOf(c[1])
		p.From = c[0]
		require.Equal(t, command.Malformed, r.plain(p), c)
	}
	r.apply(r.progressOf(4))
	require.Equal(t, command.JobRunning, r.newestJob().State, "the last letter is left")
	r.apply(r.progressOf(5))
	require.Equal(t, command.JobDone, r.newestJob().State)
}

func TestOnlyAJobOverItsOwnDeadLettersClosesAny(t *testing.T) {
	for _, fromLog := range []bool{true, false} {
		r := newHarness(t)
		e := r.buried(2)
		to := e
		if !fromLog {
			to = r.own(r.emitter("c", 1))
			r.report(to, command.Outcome{First: 1, Last: 3, Kind: delivery.Poison, Positions: positions(r.m.DeadLetters("", "", "")[0].Position.Index, 0, 3)})
		}
		before := r.ledger("c")
		r.jobOn(e, to, command.JobStart{FromLog: fromLog, Force: true})
		p := r.progressOf(4)
		p.Resolved, p.Filtered = []uint64{1}, []uint64{3}
		require.Equal(t, command.OK, r.plain(p))
		require.Equal(t, before, r.ledger("c"))
	}
}

func TestAnEmitterIsInOneJobAtATimeAsSourceOrTarget(t *testing.T) {
	r := newHarness(t)
	e := r.buried(1)
	r.put(channelOf("c", fileEmitter("f", 1, 0, 0), fileEmitter("g", 1, 0, 0), fileEmitter("h", 1, 0, 0)))
	target, idle := r.emitter("c", 1), r.emitter("c", 2)
	require.Equal(t, command.OK, r.jobOn(e, target, command.JobStart{}))
	r.apply(command.JobControl{ID: r.newestJob().ID, State: command.JobPaused})
	for _, pair := range [][2]EmitterInfo{{e, idle}, {idle, e}, {target, idle}, {idle, target}} {
		require.Equal(t, command.TooMany, r.jobOn(pair[0], pair[1], command.JobStart{}), "%s to %s", pair[0].Emitter, pair[1].Emitter)
	}
	require.Equal(t, command.OK, r.jobOn(idle, idle, command.JobStart{}))
}

func TestADrainingEmitterTakesOnlyAJobOverItsOwnDeadLetters(t *testing.T) {
	r := newHarness(t)
	e := r.buried(1)
	c := channelOf("c", fileEmitter("f", 1, 0, 0), fileEmitter("g", 1, 0, 0))
	c.Emitters[0].Draining = true
	r.put(c)
	require.Equal(t, command.Malformed, r.jobOn(r.emitter("c", 1), e, command.JobStart{}))
	require.Equal(t, command.Malformed, r.jobOn(e, e, command.JobStart{FromLog: true}))
	require.Equal(t, command.OK, r.jobOn(e, e, command.JobStart{}))
}

func TestVerdictsMustLieInTheirRangeAndMayNotBeAttemptedEarly(t *testing.T) {
	r := newRouted(t, 1, "f")
	r.accept(4)
	r.decide(1, 1, 1)
	for _, v := range []command.VerdictRange{
		{Selected: []uint64{1, 2}}, {Selected: []uint64{2, 4}}, {Selected: []uint64{2}, Failed: []uint64{1, 2}}, {Selected: []uint64{2}, Failed: []uint64{2, 4}},
	} {
		v.EmitterRef, v.Epoch, v.First, v.Last = r.info.EmitterRef, r.info.Epoch, 2, 3
		require.Equal(t, command.Malformed, r.plain(command.Verdicts{Node: "n1", Items: []command.VerdictRange{v}}), "%+v", v)
	}
	require.Equal(t, command.Malformed, r.deliver(1, 2))
}

func TestAFailedFilterIsRememberedUntilItsEventIsResolved(t *testing.T) {
	r := newRouted(t, 1, "f")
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

func TestEachPartOfAReplacedSelectionStillDecidesItsEventsAfterARestart(t *testing.T) {
	for _, old := range []spec.Selection{{Filter: "f"}, {Types: []string{"a", "b"}}, {Draining: true}} {
		r := newRouted(t, 1, "")
		r.spec.Types, r.spec.Draining = old.Types, old.Draining
		r.setFilter(old.Filter)
		r.accept(1)
		r.reopen()
		r.spec.Types, r.spec.Draining = nil, false
		r.setFilter("")
		r.accept(1)
		u := r.reopen().Undecided("n1")
		require.Len(t, u, 1)
		require.Equal(t, []any{old, uint64(1), uint64(1)}, []any{u[0].Selection, u[0].First, u[0].Last})
	}
}

func TestARetriedReportOfAFailureCountsOnceAndKeepsTheAnnouncement(t *testing.T) {
	r := newRouted(t, 2, "")
	at := r.accept(2).Index
	r.deliver(1, 1)
	failed := command.Outcome{First: 1, Last: 2, Kind: delivery.Failed, Attempts: 2, At: 5}
	r.report(r.info, command.Outcome{First: 1, Last: 2, Kind: delivery.Attempted}, failed, failed)
	got, _ := r.reopen().Retry(r.info.EmitterRef, 1)
	require.Equal(t, RetryInfo{Attempts: 2, FirstFailed: 5, LastFailed: 5, Attempted: true}, got)
	r.report(r.info, ended(at, 2, delivery.Dead))
	require.EqualValues(t, 2, r.m.DeadLetters("", "", "")[0].Attempts)
}

func TestAnAnnouncementLastsUntilItsWholeBatchIsResolved(t *testing.T) {
	for _, seq := range []uint64{1, 3} {
		r := newRouted(t, 3, "")
		r.accept(3)
		r.report(r.info, command.Outcome{First: 1, Last: 3, Kind: delivery.Attempted})
		r.deliver(seq, seq)
		got, _ := r.reopen().Retry(r.info.EmitterRef, 1)
		require.True(t, got.Attempted)
	}
}

func TestABatchOfLettersIsFoundWholeFromAnyOfThem(t *testing.T) {
	r := newRouted(t, 4, "")
	at := r.accept(8).Index
	for seq := uint64(1); seq <= 8; seq++ {
		o := ended(at, seq, delivery.Dead)
		o.Batch[15] = byte(1 + (seq-1)/4)
		r.report(r.info, o)
	}
	r.report(r.info, ended(at, 6, delivery.Replayed))
	for seq, want := range map[uint64][]uint64{1: {1, 2, 3, 4}, 4: {1, 2, 3, 4}, 5: {5, 7, 8}, 6: nil, 8: {5, 7, 8}} {
		var got []uint64
		for _, l := range r.m.BatchLetters(r.info.EmitterRef, seq) {
			got = append(got, l.Seq)
		}
		require.Equal(t, want, got, seq)
	}
}

func TestNothingIsSettledFromTheFirstPendingEventOrOpenLetterOn(t *testing.T) {
	r := newRouted(t, 1, "")
	at := r.accept(4).Index
	for _, c := range []struct {
		seq  uint64
		kind delivery.Kind
		want uint64
	}{{3, delivery.Poison, 1}, {1, delivery.Dead, 1}, {1, delivery.Replayed, 2}, {2, delivery.Delivered, 3}, {3, delivery.Replayed, 4}} {
		r.report(r.info, ended(at, c.seq, c.kind))
		require.Equal(t, c.want, r.m.SettledBelow(r.info.EmitterRef), "%+v", c)
	}
}

func TestASourceCommitsOnlyToItsOwnChannelAndWhileItExists(t *testing.T) {
	r := newSourceHarness(t)
	other, req := r.put(channelOf("other")), r.nextRequest(10)
	req.Body = requestOf(t, other.Index, other.Version, nil, "").Body
	require.Equal(t, command.NoSuchEmitter, r.commitSource(req))
	req = r.nextRequest(10)
	req.Epoch++
	require.Equal(t, command.StaleEpoch, r.commitSource(req))
	req = r.nextRequest(10)
	req.After++
	require.Equal(t, command.VersionMismatch, r.commitSource(req))
	require.Equal(t, command.VersionMismatch, r.plain(command.SourceForget{Source: req.Source, Revision: r.source().Revision}))
	r.put(channelOf("c"))
	require.Equal(t, command.NoSuchEmitter, r.commitSource(r.nextRequest(10)))
}

func TestAnOperatorSkipsOnlyTheGapThatWasShown(t *testing.T) {
	r, found := withGap(t)
	require.Equal(t, command.VersionMismatch, r.plain(command.GapDecision{Source: found.Source, Revision: found.Revision, Skip: true}))
	require.Equal(t, command.OK, r.decide(false))
	require.Equal(t, command.VersionMismatch, r.decide(true), "there is no gap")
	require.Equal(t, command.VersionMismatch, r.plain(found), "a retried report opens no new gap")
	require.Zero(t, r.source().Gap)
}

func TestACarriedEventIsKeptForEachLetterThatIsStillOpen(t *testing.T) {
	for open := uint64(1); open <= 3; open++ {
		r := newRouted(t, 1, "")
		at := positions(r.accept(3).Index, 0, 3)
		r.report(r.info, command.Outcome{First: 1, Last: 3, Kind: delivery.Poison, Positions: at})
		for seq := uint64(1); seq <= 3; seq++ {
			if seq != open {
				r.report(r.info, command.Outcome{First: seq, Last: seq, Kind: delivery.Replayed})
			}
		}
		for seq := uint64(1); seq <= 3; seq++ {
			want := map[bool]command.Status{true: command.OK, false: command.NotNeeded}[seq == open]
			require.Equal(t, want, r.carry(r.carryOf("c", seq, seq, 0, at)), "event %d while %d is open", seq, open)
		}
	}
}

// statusOf reads the status of any result. It follows the kind and the version.
func statusOf(result []byte) command.Status { return command.Status(result[2]) }
