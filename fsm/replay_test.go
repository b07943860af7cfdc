package fsm

import (
	"testing"

	"github.com/stretchr/testify/require"

	"penstock/fsm/command"
	"penstock/internal/delivery"
	"penstock/internal/spec"
)

// withDeadLetters creates the channel "c" with the emitters "f" and "g", and returns "f". At "f", the events 1 to n are
// dead and event n+1 is poison. At "g", all of them are pending.
func (r *harness) withDeadLetters(n int) EmitterInfo {
	r.putChannel(channelOf("c", singlesEmitter("f"), singlesEmitter("g")))
	ids := make([]string, n+1)
	index := r.send("c", ids...).Index
	e := r.assignOwner(r.emitter("c", 0))
	require.Equal(r.t, command.OK, r.report(e,
		command.Outcome{First: 1, Last: uint64(n), Kind: delivery.Dead, Positions: positions(index, 0, uint32(n))},
		command.Outcome{First: uint64(n) + 1, Last: uint64(n) + 1, Kind: delivery.Poison, Positions: positions(index, uint32(n), 1)},
	))
	return e
}

// claimOf returns the owner's claim on some dead letters, for the operator's replay with the intent id.
func claimOf(e EmitterInfo, id [16]byte, seqs ...uint64) command.ReplayClaim {
	return command.ReplayClaim{EmitterRef: e.EmitterRef, Epoch: e.Epoch, Node: e.Owner, ID: id, Seqs: seqs}
}

// These are the answers that a claim, a release or a discard gets for each letter.
const (
	granted    = delivery.LetterOpen
	notFound   = delivery.LetterNotFound
	resolved   = delivery.LetterResolved
	inProgress = delivery.LetterInProgress
	exhausted  = delivery.LetterExhausted
	forbidden  = delivery.LetterForbidden
)

// A replay claims its dead letters before it sends them, and each letter can have only one claim. Here a and b are the
// replays of two operators.
func TestARecordIsNeverInTwoReplays(t *testing.T) {
	r := newHarness(t)
	e := r.withDeadLetters(4) // Events 1 to 4 are dead, and event 5 is poison.
	a := r.applyIntent(1)
	b := r.applyIntent(2)

	// A claimed letter is closed to other operators, to the schedule and to a discard.
	require.Equal(t, command.LettersResult{Status: command.OK, States: []delivery.LetterState{granted, granted}}, r.applyToLetters(claimOf(e, a, 1, 2)))
	require.Equal(t, []delivery.LetterState{inProgress, granted}, r.applyToLetters(claimOf(e, b, 2, 3)).States)
	require.Equal(t, []delivery.LetterState{granted, granted}, r.applyToLetters(claimOf(e, a, 1, 2)).States, "the same claim again is the same claim")
	scheduled := claimOf(e, [16]byte{9}, 1, 4)
	scheduled.Scheduled = true
	require.Equal(t, []delivery.LetterState{inProgress, granted}, r.applyToLetters(scheduled).States)
	discard := command.Discard{EmitterRef: e.EmitterRef, Intent: b, Seqs: []uint64{1}}
	require.Equal(t, []delivery.LetterState{inProgress}, r.applyToLetters(discard).States)
	require.Equal(t, dumpOf(t, r.m), dumpOf(t, r.reopen()), "the state survives a restart")

	// A failed replay frees its letter.
	failed := command.Outcome{First: 1, Last: 1, Kind: delivery.ReplayFailed, Attempts: 1}
	require.Equal(t, command.OK, r.report(e, failed))
	require.Equal(t, command.OK, r.report(e, failed), "a report that comes twice counts once")
	l, _ := r.m.DeadLetterOf(e.EmitterRef, 1)
	require.EqualValues(t, 1, l.Redeliveries)
	require.False(t, l.Claimed)
	require.Equal(t, []delivery.LetterState{granted}, r.applyToLetters(claimOf(e, b, 1)).States)

	// A successful replay closes its letter.
	require.Equal(t, command.OK, r.report(e, command.Outcome{First: 2, Last: 2, Kind: delivery.Replayed}))
	id := r.m.DeadLetterID(e.EmitterRef, positions(l.Position.Index, 1, 1)[0])
	require.Equal(t, []delivery.LetterState{resolved}, r.applyToLetters(claimOf(e, a, 2)).States)
	found := r.m.FindLetter(id)
	require.True(t, found.Closed)
	require.Equal(t, delivery.Replayed, found.Result)
	require.Equal(t, LetterLookup{}, r.m.FindLetter("00"))
	require.Equal(t, LetterLookup{}, r.m.FindLetter("zz"))

	// A release frees a letter only from the replay that holds it.
	release := command.ReplayRelease{EmitterRef: e.EmitterRef, Epoch: e.Epoch, Node: e.Owner, ID: b, Seqs: []uint64{3}}
	require.Equal(t, []delivery.LetterState{granted}, r.applyToLetters(release).States)
	require.Equal(t, []delivery.LetterState{granted}, r.applyToLetters(claimOf(e, a, 3)).States)
	require.Equal(t, []delivery.LetterState{granted}, r.applyToLetters(release).States, "not its claim: nothing changes")
	require.Equal(t, []delivery.LetterState{inProgress}, r.applyToLetters(claimOf(e, b, 3)).States)
}

// Only an emitter's current owner may claim dead letters for a replay. A replay or a discard also needs an open intent,
// which is the audit record written before an operator's action.
func TestReplayNeedsTheOwnerOfTheEpochAndAnOpenIntent(t *testing.T) { // P9, I9
	r := newHarness(t)
	e := r.withDeadLetters(1) // Event 1 is dead, and event 2 is poison.
	require.Equal(t, command.NoSuchIntent, r.applyToLetters(claimOf(e, intentID(1), 1)).Status)

	id := r.applyIntent(1)
	stale := e
	stale.Epoch++
	require.Equal(t, command.StaleEpoch, r.applyToLetters(claimOf(stale, id, 1)).Status)

	other := e
	other.Owner = "n9"
	require.Equal(t, command.StaleEpoch, r.applyToLetters(claimOf(other, id, 1)).Status)

	require.Equal(t, command.OK, r.applyStatus(command.AuditOutcome{ID: id, Result: AuditRejected}))
	require.Equal(t, command.NoSuchIntent, r.applyToLetters(claimOf(e, id, 1)).Status, "a closed intent allows nothing")
	require.Equal(t, command.NoSuchIntent,
		r.applyToLetters(command.Discard{EmitterRef: e.EmitterRef, Intent: id, Seqs: []uint64{1}}).Status)

	require.Equal(t, command.NoSuchEmitter, r.applyToLetters(command.Discard{EmitterRef: delivery.EmitterRef{ChannelIndex: 99}, Intent: r.applyIntent(2)}).Status)
	require.EqualValues(t, 1, r.ledger("c")[0].Dead)
}

// When an emitter is reassigned, the dead letters that its old owner had claimed for replay become free. Nobody knows
// whether they were sent, so the replay's audit record (its intent) ends as unknown.
func TestAnEpochChangeEndsClaimsAndClosesTheirIntentsAsUnknown(t *testing.T) {
	r := newHarness(t)
	e := r.withDeadLetters(3) // Events 1 to 3 are dead, and event 4 is poison.
	id := r.applyIntent(1)
	idle := r.applyIntent(2)
	r.applyToLetters(claimOf(e, id, 1))
	sched := claimOf(e, [16]byte{7}, 2)
	sched.Scheduled = true
	r.applyToLetters(sched)

	next := r.assignOwner(e)
	rec, _ := r.m.AuditOf(id)
	require.Equal(t, AuditUnknown, rec.Result)
	rec, _ = r.m.AuditOf(idle)
	require.True(t, rec.Open, "the intent held no claim on this emitter")

	require.Equal(t, command.AlreadyClosed, r.applyStatus(command.AuditOutcome{ID: id, Result: AuditSuccess}))
	require.Equal(t, command.StaleEpoch, r.report(e, command.Outcome{First: 1, Last: 1, Kind: delivery.Replayed}), "the old owner's replay does not count")
	require.Equal(t, []delivery.LetterState{granted, granted}, r.applyToLetters(claimOf(next, idle, 1, 2)).States)
	require.Equal(t, dumpOf(t, r.m), dumpOf(t, r.reopen()), "the state survives a restart")
}

// Automatic (scheduled) replays of a dead letter stop after max_retries failures, but an operator can still replay it.
func TestMaxRetriesBindsTheScheduleOnly(t *testing.T) {
	r := newHarness(t)
	e := r.withDeadLetters(2) // Events 1 and 2 are dead, and event 3 is poison.
	limit := e.Spec.DeadLetter.MaxRetries
	require.Equal(t, 5, limit)

	scheduled := func() delivery.LetterState {
		c := claimOf(e, [16]byte{3}, 1)
		c.Scheduled = true
		return r.applyToLetters(c).States[0]
	}
	fail := func() {
		require.Equal(t, command.OK, r.report(e, command.Outcome{First: 1, Last: 1, Kind: delivery.ReplayFailed, Attempts: 1}))
	}

	for range limit {
		require.Equal(t, granted, scheduled())
		fail()
	}
	page, _, _ := r.m.FailedDeliveryPage(LetterQuery{Replayable: true})
	require.Len(t, page, 1, "at max_retries the schedule no longer sees the letter")
	for range 10 {
		require.Equal(t, exhausted, scheduled())
	}
	require.Len(t, r.m.DeadLetters("c", "f", StateDead), 2, "the exhausted letter is still listed")

	id := r.applyIntent(1)
	require.Equal(t, []delivery.LetterState{granted}, r.applyToLetters(claimOf(e, id, 1)).States, "an operator may still replay it")
	fail()
	require.Equal(t, exhausted, scheduled(), "one above the bound")
}

// A checkpoint between a claim and its outcome must not lose a count of replays. Otherwise the schedule would exceed
// max_retries, and a restarted node would differ from the others.
func TestAFailedReplayIsStillCountedAfterARestart(t *testing.T) { // I4
	r := newHarness(t)
	e := r.withDeadLetters(2) // Events 1 and 2 are dead, and event 3 is poison.
	scheduled := claimOf(e, [16]byte{3}, 1)
	scheduled.Scheduled = true
	require.Equal(t, []delivery.LetterState{granted}, r.applyToLetters(scheduled).States)
	require.NoError(t, r.m.Checkpoint())

	require.Equal(t, command.OK, r.report(e, command.Outcome{First: 1, Last: 1, Kind: delivery.ReplayFailed, Attempts: 1}))

	restarted := r.reopen()
	l, ok := restarted.DeadLetterOf(e.EmitterRef, 1)
	require.True(t, ok)
	require.EqualValues(t, 1, l.Redeliveries)
	require.Equal(t, dumpOf(t, r.m), dumpOf(t, restarted))
}

// Poison is an event that retrying is not expected to help, so only an operator who sets Force can replay it. Here
// event 2 is poison, and event 3 does not exist.
func TestPoisonIsReplayedByForceAndNeverBySchedule(t *testing.T) {
	r := newHarness(t)
	e := r.withDeadLetters(1) // Event 1 is dead, and event 2 is poison.
	id := r.applyIntent(1)

	scheduled := claimOf(e, [16]byte{3}, 2)
	scheduled.Scheduled = true
	scheduled.Force = true
	require.Equal(t, []delivery.LetterState{forbidden}, r.applyToLetters(scheduled).States)
	require.Equal(t, []delivery.LetterState{forbidden}, r.applyToLetters(claimOf(e, id, 2)).States)

	force := claimOf(e, id, 2, 3)
	force.Force = true
	require.Equal(t, []delivery.LetterState{granted, notFound}, r.applyToLetters(force).States)

	require.Equal(t, command.OK, r.report(e, command.Outcome{First: 2, Last: 2, Kind: delivery.Replayed}))
	require.Equal(t, LedgerRow{Emitter: "f", EmitterIndex: e.EmitterIndex, Accepted: 2, Delivered: 1, Dead: 1}, r.ledger("c")[0])
}

func TestAtMostOnceIsNeverReplayed(t *testing.T) {
	r := newHarness(t)
	c := channelOf("c", singlesEmitter("f"))
	c.Semantics = spec.AtMostOnce
	r.putChannel(c)
	index := r.send("c", "a").Index
	e := r.assignOwner(r.emitter("c", 0))
	r.report(e, command.Outcome{First: 1, Last: 1, Kind: delivery.Poison, Positions: positions(index, 0, 1)})

	force := claimOf(e, r.applyIntent(1), 1)
	force.Force = true
	require.Equal(t, []delivery.LetterState{forbidden}, r.applyToLetters(force).States)

	// The letter can still be discarded.
	require.Equal(t, []delivery.LetterState{granted}, r.applyToLetters(command.Discard{
		EmitterRef: e.EmitterRef,
		Intent:     intentID(1),
		Seqs:       []uint64{1},
	}).States)
}

// An audited discard takes both a dead letter (event 1) and poison (event 3), and counts them as discarded. Repeating
// it reports that the letter is already resolved.
func TestDiscardMovesDeadToDiscardedForAnIntent(t *testing.T) {
	r := newHarness(t)
	e := r.withDeadLetters(2) // Events 1 and 2 are dead, and event 3 is poison.
	id := r.applyIntent(1)

	got := r.applyToLetters(command.Discard{EmitterRef: e.EmitterRef, Intent: id, Seqs: []uint64{1, 3, 9}})
	require.Equal(t, []delivery.LetterState{granted, granted, notFound}, got.States)
	row := r.ledger("c")[0]
	require.True(t, row.Balanced())
	require.Equal(t, LedgerRow{Emitter: "f", EmitterIndex: e.EmitterIndex, Accepted: 3, Dead: 1, Discarded: 2}, row)

	again := r.applyToLetters(command.Discard{EmitterRef: e.EmitterRef, Intent: id, Seqs: []uint64{1}})
	require.Equal(t, []delivery.LetterState{resolved}, again.States)
}

// If an emitter is removed while one of its dead letters is claimed for a replay, the letters go and the replay is
// audited with an unknown result.
func TestRemovingAnEmitterEndsItsClaims(t *testing.T) {
	r := newHarness(t)
	e := r.withDeadLetters(2) // Events 1 and 2 are dead, and event 3 is poison.
	id := r.applyIntent(1)
	r.applyToLetters(claimOf(e, id, 1))

	require.Equal(t, command.OK, r.putWith(command.ChannelPut{Spec: canonical(channelOf("c", singlesEmitter("g"))), Discard: true}).Status)

	rec, _ := r.m.AuditOf(id)
	require.Equal(t, AuditUnknown, rec.Result)
	require.Empty(t, r.m.mu.open)
	require.Equal(t, dumpOf(t, r.m), dumpOf(t, r.reopen()), "the state survives a restart")
}

// Pages run through the emitters in order. The first has seven dead letters and one poison event, and the second has
// two dead letters.
func TestDeadLettersComeInPages(t *testing.T) {
	r := newHarness(t)
	r.withDeadLetters(7)
	other := r.assignOwner(r.emitter("c", 1))
	r.report(other, command.Outcome{First: 1, Last: 2, Kind: delivery.Dead, Positions: positions(2, 0, 2)})

	var seqs []uint64
	q := LetterQuery{Limit: 3}
	for {
		page, next, more := r.m.FailedDeliveryPage(q)
		for _, l := range page {
			seqs = append(seqs, l.Seq)
		}
		require.LessOrEqual(t, len(page), 3)
		q.After = next
		if !more {
			break
		}
	}
	require.Equal(t, []uint64{1, 2, 3, 4, 5, 6, 7, 8, 1, 2}, seqs)

	page, _, more := r.m.FailedDeliveryPage(LetterQuery{Emitter: "f", State: StatePoison})
	require.False(t, more)
	require.Len(t, page, 1)
	require.EqualValues(t, 8, page[0].Seq)

	totals := r.m.LetterTotals()
	require.Len(t, totals, 2)
	require.EqualValues(t, 7, totals[0].Dead)
	require.Equal(t, r.stamp, totals[0].OldestDead)
}

// The state remembers what became of the last maxClosed dead letters that were replayed or discarded, and forgets older
// ones.
func TestResolvedLettersAreRememberedWithinABound(t *testing.T) {
	r := newHarness(t)
	c := channelOf("c", singlesEmitter("f"))
	c.Dedup.Window = 0
	r.putChannel(c)
	e := r.assignOwner(r.emitter("c", 0))

	// Close one request's worth of letters more than the state remembers.
	const request = 8192
	first := uint64(0)
	for n := range maxClosed/request + 1 {
		index := r.send("c", make([]string, request)...).Index
		if n == 0 {
			first = index
		}
		from := uint64(n*request) + 1
		r.report(e, command.Outcome{First: from, Last: from + request - 1, Kind: delivery.Dead, Positions: positions(index, 0, request)})
		r.report(e, command.Outcome{First: from, Last: from + request - 1, Kind: delivery.Replayed})
	}

	require.Equal(t, maxClosed, r.m.mu.closedLetters.size())
	require.Len(t, r.m.mu.closedLetters.byID, maxClosed)
	require.False(t, r.m.FindLetter(r.m.DeadLetterID(e.EmitterRef, positions(first, 0, 1)[0])).Closed)
	require.Equal(t, dumpOf(t, r.m), dumpOf(t, r.reopen()), "the state survives a restart")
}

func canonical(c spec.Channel) []byte { return c.Canonical() }

// Letters iterates over all matching dead letters in order, whatever the query's page limit, and the caller may break
// out early.
func TestAnIterationOverLettersIgnoresTheLimitAndMayEndEarly(t *testing.T) {
	r := newHarness(t)
	r.withDeadLetters(2100)
	letters := r.m.Letters(LetterQuery{State: StateDead, Limit: 1})

	// With a stopAt of 0, the iteration runs to its end.
	for stopAt, want := range map[uint64]uint64{0: 2100, 3: 3} {
		var n uint64
		for l := range letters {
			n++
			if l.Seq != n || n == stopAt {
				break
			}
		}
		require.Equal(t, want, n)
	}
}

// Dead letters that failed together are stored as one range, but each has its own id. The first discard of each
// succeeds, and a second reports it as resolved.
func TestEachLetterOfARangeIsFoundByItsIDAndKnownAsResolvedAfterADiscard(t *testing.T) {
	r := newHarness(t)
	e := r.withDeadLetters(3) // Events 1 to 3 are dead, and event 4 is poison.
	intent := r.applyIntent(1)

	for _, l := range allLetters(r.m) {
		require.Equal(t, l, r.reopen().FindLetter(l.ID).Letter)
		for _, want := range []delivery.LetterState{granted, resolved} {
			require.Equal(t, want, r.applyToLetters(command.Discard{EmitterRef: e.EmitterRef, Intent: intent, Seqs: []uint64{l.Seq}}).States[0])
		}
	}
}

// Automatic replays stop once the destination has permanently rejected an event, whether in its first delivery or in a
// replay. Each case gives those two failures, and the answer to the next automatic replay.
func TestADeadLetterGetsScheduledReplaysUntilItsDestinationRejectsIt(t *testing.T) {
	transient := command.Outcome{Class: delivery.ClassTransient}
	permanent := command.Outcome{Class: delivery.ClassPermanent}
	unsent := command.Outcome{Class: delivery.ClassPermanent, Cause: delivery.CauseTransform}

	for name, c := range map[string]struct {
		first, replay command.Outcome
		want          delivery.LetterState
	}{
		"out of retries":       {transient, transient, granted},
		"nothing was sent":     {unsent, unsent, granted},
		"rejected at first":    {permanent, transient, forbidden},
		"rejected in a replay": {transient, permanent, forbidden},
		"poison in a replay":   {transient, command.Outcome{Class: delivery.ClassPoison}, forbidden},
	} {
		t.Run(name, func(t *testing.T) {
			r := newHarness(t)
			r.putChannel(channelOf("c", singlesEmitter("f")))
			index := r.send("c", "a").Index
			e := r.assignOwner(r.emitter("c", 0))
			r.report(e, command.Outcome{First: 1, Last: 1, Kind: delivery.Dead, Class: c.first.Class, Cause: c.first.Cause, Positions: positions(index, 0, 1)})

			require.Equal(t, granted, r.applyToLetters(claimOf(e, r.applyIntent(1), 1)).States[0], "an operator may always replay")
			r.report(e, command.Outcome{First: 1, Last: 1, Kind: delivery.ReplayFailed, Class: c.replay.Class, Cause: c.replay.Cause, Attempts: 1})

			listed, _, _ := r.reopen().FailedDeliveryPage(LetterQuery{Replayable: true})
			require.Equal(t, c.want == granted, len(listed) == 1, "a scan finds it after a restart")

			scheduled := claimOf(e, [16]byte{9}, 1)
			scheduled.Scheduled = true
			require.Equal(t, c.want, r.applyToLetters(scheduled).States[0])
		})
	}
}
