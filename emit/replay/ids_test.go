package replay

import (
	"context"
	"math"
	"slices"
	"strings"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"penstock/cluster"
	"penstock/emit"
	"penstock/emit/sink"
	"penstock/event"
	"penstock/fsm/command"
	"penstock/internal/delivery"
	"penstock/internal/spec"
)

func (g *memoryLetters) ids() (ids []string) {
	for _, l := range g.letters {
		ids = append(ids, l.ID)
	}
	return ids
}

// replayByID replays the letters as the operator, and waits until the volume has been updated too.
func replayByID(t *testing.T, r *Replayer, ids ...string) []emit.ReplayStatus {
	all, err := r.Replay(t.Context(), operator, ids, forReal)
	require.NoError(t, err)
	synctest.Wait()
	return all
}

// At most four replays by id run at a time, across all requests. The scheduled replay (the scan) does not count towards
// them, so five attempts start at once and two a second later.
func TestAllRequestsByIDShareFourSlotsAndLeaveTheScheduleItsOwn(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		w := newHarness(t)
		store := newMemoryLetters(7)
		w.deliver = acceptAfter(time.Second)
		r := newTestReplayer(t, w, store)

		// Six requests compete for four slots, while a scan sends the first letter.
		for _, id := range store.ids()[1:] {
			go func() { _, _ = r.Replay(t.Context(), operator, []string{id}, forReal) }()
		}
		synctest.Wait()
		r.scan(t.Context(), fromStart)

		require.Equal(t, inMillis(0, 0, 0, 0, 0, 1000, 1000), w.sendTimes())
	})
}

// Close waits for running attempts for a grace period, and then cancels them. The period is longer in a handover, when the
// emitter moves to another node.
func TestAClosingReplayerGivesItsAttemptsTheGraceOfItsEmitter(t *testing.T) {
	// The grace is 2 s, or 10 s in a handover. A request to hurry cuts what is left to 2 s.
	const never = time.Hour
	for _, c := range []struct {
		cause      error
		attempt    time.Duration // how long the destination takes
		hurry, end time.Duration // when the replayer is told to hurry, and when Close returns
	}{
		{attempt: time.Second, hurry: never, end: time.Second},
		{attempt: never, hurry: never, end: 2 * time.Second},
		{cause: emit.ErrHandover, attempt: never, hurry: never, end: 10 * time.Second},
		{cause: emit.ErrHandover, attempt: never, hurry: time.Second, end: 3 * time.Second},
		{cause: emit.ErrHandover, attempt: 2 * time.Second, hurry: time.Second, end: 2 * time.Second},
	} {
		synctest.Test(t, func(t *testing.T) {
			w := newHarness(t)
			store := newMemoryLetters(2)
			cfg := config()
			hurry := make(chan struct{})
			cfg.Hurry = hurry
			w.deliver = acceptAfter(c.attempt)
			defer time.AfterFunc(c.hurry, func() { close(hurry) }).Stop()

			ctx, cancel := context.WithCancelCause(t.Context())
			r, err := NewReplayer(ctx, Config{Config: cfg}, Deps{
				Deps:    emit.Deps{Proposer: store, Lease: w, Target: w.target(cfg)},
				Letters: store,
			})
			require.NoError(t, err)

			go func() { _, _ = r.Replay(t.Context(), operator, []string{"id1"}, forReal) }()
			synctest.Wait()

			cancel(c.cause)
			r.Close()
			require.Equal(t, c.end, time.Since(w.began), "%+v", c)
			nothingDelivered := store.openCount() == 2
			require.Equal(t, c.attempt == never, nothingDelivered, "%+v", c)

			require.Contains(t, replayByID(t, r, "id2")[0].Detail, "stopping")
			r.scan(t.Context(), fromStart)
			require.Equal(t, 1, store.claims, "a closed replayer claims nothing")
		})
	}
}

// hookedLetters is a memoryLetters in which something happens just before each claim. It notes the releases.
type hookedLetters struct {
	*memoryLetters
	before   func()
	released [][]uint64
}

func (g *hookedLetters) Claim(ctx context.Context, c Claim, seqs []uint64) ([]delivery.LetterState, error) {
	g.before()
	return g.memoryLetters.Claim(ctx, c, seqs)
}

func (g *hookedLetters) Release(ctx context.Context, c Claim, seqs []uint64) error {
	g.released = append(g.released, seqs)
	return g.memoryLetters.Release(ctx, c, seqs)
}

// A replay claims the dead letters of a batch, here two, before it sends them. In each case something goes wrong just before
// that claim. The replay must send nothing, report why, and release every letter that it may have claimed.
func TestAReplayThatIsStoppedAtItsClaimSaysWhyAndReleasesOnlyWhatItMayHold(t *testing.T) {
	discard := func(seqs ...int) func(*harness, *memoryLetters, *Replayer) {
		return func(_ *harness, store *memoryLetters, _ *Replayer) {
			store.change(func(l *storedLetter) { l.state = delivery.LetterResolved }, seqs...)
		}
	}

	for _, c := range []struct {
		happens  func(*harness, *memoryLetters, *Replayer)
		state    emit.ReplayState
		detail   string
		released [][]uint64
	}{
		{happens: discard(1, 2), state: emit.ReplayResolved, released: nil},
		{happens: discard(2), state: emit.ReplayInProgress, detail: "same batch", released: [][]uint64{{1}}},
		{
			happens:  func(_ *harness, store *memoryLetters, _ *Replayer) { store.claimErr = emit.ErrStaleEpoch },
			state:    emit.ReplayNotSent,
			detail:   "stale epoch",
			released: nil,
		},

		// After any other error, the claim may have been committed all the same.
		{
			happens:  func(_ *harness, store *memoryLetters, _ *Replayer) { store.claimErr = errRejected },
			state:    emit.ReplayNotSent,
			detail:   "rejected",
			released: [][]uint64{{1, 2}},
		},
		{
			happens:  func(w *harness, _ *memoryLetters, _ *Replayer) { w.setLease(false) },
			state:    emit.ReplayNotSent,
			detail:   "lease",
			released: [][]uint64{{1, 2}},
		},
		{
			happens:  func(_ *harness, _ *memoryLetters, r *Replayer) { r.cutOff() },
			state:    emit.ReplayNotSent,
			detail:   "stopping",
			released: [][]uint64{{1, 2}},
		},
	} {
		synctest.Test(t, func(t *testing.T) {
			w := newHarness(t)
			store := &hookedLetters{memoryLetters: newMemoryLetters(2)}
			store.pairIntoBatches()
			r := newTestReplayer(t, w, store.memoryLetters)
			r.deps.Letters = store
			store.before = func() { c.happens(w, store.memoryLetters, r) }

			got := replayByID(t, r, "id1")[0]
			require.Equal(t, c.state, got.State, c.detail)
			require.Equal(t, c.released, store.released, c.detail)
			require.Zero(t, len(w.sends), c.detail)
			require.Contains(t, got.Detail, c.detail)
		})
	}
}

func TestTheOutcomeOfAReplaySaysWhereTheEventWent(t *testing.T) {
	// Only a replay that has left the event waiting reports a place.
	for want, deferred := range map[string]*emit.Deferral{"": nil, "copied to 7:0": {Copy: event.Position{Index: 7}}} {
		withBatchOfThreeLetters(t, nil, func(t *testing.T, w *harness, store *faultyLetters, r *Replayer) {
			w.deliver = alwaysRespond(emit.Result{OK: true, Deferred: deferred, Reason: "copied to 7:0"})

			all, err := r.Replay(t.Context(), operator, []string{"id1"}, forReal)
			require.NoError(t, err)
			require.Equal(t, want, all[0].Detail)
			require.Equal(t, deferred, all[0].Deferred)
			require.Equal(t, want, store.outcomes[0].Reason)
		})
	}
}

// The outcomes of a replay are committed as one command, so only the first MaxReasons of them have a reason. The dead
// letters on disk (the volume) still each get their own.
func TestTheReplayOfTheLargestBatchFitsIntoOneCommand(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		w := newHarness(t)
		store := &faultyLetters{memoryLetters: newMemoryLetters(spec.MaxBatchEvents), fails: map[string]int{}}

		// Every letter is rejected with a reason of its own, so each needs an outcome.
		reasonOf := func(id string) string { return id + strings.Repeat(".", delivery.MaxReason-len(id)) }
		failures := map[uint64]sink.Failure{}
		for _, l := range store.letters {
			l.Shared = true
			l.BatchID = "batch"
			failures[l.Seq] = sink.Failure{Class: delivery.ClassPermanent, Reason: reasonOf(l.ID)}
		}
		w.deliver = alwaysRespond(emit.Result{Class: delivery.ClassPermanent, Failures: failures})
		r := newTestReplayer(t, w, store.memoryLetters)
		r.deps.Proposer = store

		replayByID(t, r, "id1")

		// Give the outcomes the largest numbers, as in a cluster that has run for a long time.
		var cmd command.Outcomes
		for _, o := range store.outcomes {
			cmd.Outcomes = append(cmd.Outcomes, command.Outcome{
				First:     math.MaxUint64,
				Last:      math.MaxUint64,
				Attempts:  math.MaxUint32,
				Cause:     delivery.CauseInvalid,
				Status:    math.MaxUint16,
				Reason:    o.Reason,
				Positions: o.Positions,
			})
		}
		require.Equal(t, spec.MaxBatchEvents, len(cmd.Outcomes))
		require.LessOrEqual(t, len(cmd.Append(nil)), cluster.MaxCommandBytes)

		firstWithoutReason := slices.IndexFunc(store.outcomes, func(o emit.Outcome) bool { return o.Reason == "" })
		require.Equal(t, MaxReasons, firstWithoutReason)
		require.Equal(t, spec.MaxBatchEvents, len(store.volume))
		for _, stored := range store.volume {
			require.Equal(t, reasonOf(stored.Letter.ID), stored.Attempt.Reason)
		}
	})
}

// Another replay is working on dead letter 5. To keep the order, later letters with its key are not sent, nor are those that
// depend on them through a shared batch. All others are delivered.
func TestALetterInAnotherReplayHoldsUpOnlyTheLaterOnesThatAChainOfKeysTiesToIt(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		w := newHarness(t)
		store := newMemoryLetters(14) // letters share a key if they are four apart
		store.letter(5).holder = otherReplay
		store.change(func(l *storedLetter) { l.Shared = true }, 9, 10)
		r := newTestReplayer(t, w, store, func(c *Config) { c.Order = spec.OrderKey })

		require.Equal(t, []emit.ReplayState{
			emit.ReplayNotSent,    // 14 has the key of 10, which is in one batch with 9.
			emit.ReplayNotSent,    // 9 has the key of 5.
			emit.ReplayInProgress, // 5 is in the other replay.
			emit.ReplayDelivered,  // 1 comes before 5.
			emit.ReplayDelivered,  // 6 comes before 10.
			emit.ReplayDelivered,  // 11 has an unrelated key.
		}, states(replayByID(t, r, "id14", "id9", "id5", "id1", "id6", "id11")))
		require.Equal(t, 3, len(w.sends))
		require.Equal(t, 3, store.claims)
	})
}

// The node loses its lease during a successful attempt, and may not propose without it. The replay returns only after the
// lease is back, a minute later.
func TestAReplayCommitsItsResultOnlyOnceTheLeaseIsBack(t *testing.T) {
	withBatchOfThreeLetters(t, nil, func(t *testing.T, w *harness, _ *faultyLetters, r *Replayer) {
		w.deliver = func(context.Context, *emit.Batch) emit.Result {
			w.setLease(false)
			return emit.Result{OK: true}
		}
		time.AfterFunc(time.Minute, func() { w.setLease(true) })

		require.Equal(t, emit.ReplayDelivered, replayByID(t, r, "id1")[0].State)
		require.InDelta(t, 61, time.Since(w.began).Seconds(), 1)
	})
}

// A poison letter holds an event that was judged undeliverable. Replaying it requires Force, and then sends the original
// event.
func TestPoisonIsReplayedOnlyWithForceAndThenWithItsWholeEvent(t *testing.T) {
	withBatchOfThreeLetters(t, nil, func(t *testing.T, w *harness, store *faultyLetters, r *Replayer) {
		store.change(func(l *storedLetter) { l.Poison = true }, 1, 2, 3)
		w.deliver = func(_ context.Context, b *emit.Batch) emit.Result {
			return emit.Result{OK: b.Deliveries[2].Event.ID == "eid3"}
		}

		require.Contains(t, replayByID(t, r, "id1")[0].Detail, "only with force")
		require.Equal(t, emit.ReplayDelivered, replayAll(t, r, Claim{ID: operator.ID, Force: true}, forReal)[0])
	})
}

// resolvingLetters is a memoryLetters whose letters are resolved just after they were found.
type resolvingLetters struct{ *memoryLetters }

func (g resolvingLetters) Siblings(ctx context.Context, l OpenLetter) ([]OpenLetter, error) {
	g.change(func(l *storedLetter) { l.state = delivery.LetterResolved }, int(l.Seq))
	return g.memoryLetters.Siblings(ctx, l)
}

// Replaying one dead letter normally sends its whole batch. If the requested letter is resolved while the others are being
// looked up, nothing is sent.
func TestALetterThatIsResolvedDuringItsLookupDoesNotSendItsBatch(t *testing.T) {
	withBatchOfThreeLetters(t, nil, func(t *testing.T, w *harness, store *faultyLetters, r *Replayer) {
		r.deps.Letters = resolvingLetters{store.memoryLetters}

		require.Equal(t, emit.ReplayResolved, replayByID(t, r, "id1")[0].State)
		require.Empty(t, w.sends)
	})
}

// A replay closes dead letters that the emitter's filter excludes, but must claim them first. If the claim fails, they stay
// as they were.
func TestAFilteredLetterWhoseClaimFailsOnceIsNeitherClosedNorSent(t *testing.T) {
	withBatchOfThreeLetters(t, choices(slices.Repeat([]Choice{{Filtered: true}}, 3)...), func(t *testing.T, w *harness, store *faultyLetters, r *Replayer) {
		store.fails["Claim"] = 1

		require.Equal(t, emit.ReplayNotSent, replayByID(t, r, "id1")[0].State)
		require.Zero(t, len(w.sends))
		require.Zero(t, len(store.outcomes))
		require.Zero(t, store.claimedCount())
	})
}

// Letter 2 is refused, so only 1 and 3 are sent. Their outcome must not cover the whole range, so letter 2 stays open.
func TestAReplayCommitsNothingForALetterThatItLeftOut(t *testing.T) {
	withBatchOfThreeLetters(t, choices(Choice{}, Choice{Rejection: "no"}, Choice{}), func(t *testing.T, w *harness, store *faultyLetters, r *Replayer) {
		// The destination accepts the request only if it is marked as a replayed part of the batch.
		w.deliver = func(_ context.Context, b *emit.Batch) emit.Result {
			return emit.Result{OK: b.Replay && b.Part && b.First == 1 && b.Last == 3}
		}

		got := replayAll(t, r, operator, forReal)
		require.Equal(t, []emit.ReplayState{emit.ReplayDelivered, emit.ReplayForbidden, emit.ReplayDelivered}, got)
		require.Equal(t, 1, store.openCount())
	})
}

// If the node is out of file descriptors, nothing is sent, so the replay does not count towards the dead letter's limit of
// redeliveries.
func TestAReplayWithoutADescriptorUsesNoRedelivery(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		w := newHarness(t)
		store := newMemoryLetters(1)
		w.deliver = func(context.Context, *emit.Batch) emit.Result { return sink.NoDescriptor }

		all, err := newTestReplayer(t, w, store).Replay(t.Context(), operator, []string{"id1"}, forReal)
		require.NoError(t, err)
		synctest.Wait()

		require.Equal(t, []emit.ReplayState{emit.ReplayNotSent}, states(all))
		require.Zero(t, store.letter(1).Redeliveries)
		require.Zero(t, store.letter(1).holder, "the claim is released")
	})
}

func TestAReplayResolvesOnlyTheLettersThatArrived(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		w := newHarness(t)
		store := newMemoryLetters(2)
		store.letter(1).Shared = true
		store.letter(2).Shared = true
		w.deliver = alwaysRespond(emit.Result{
			Class:    delivery.ClassTransient,
			Failures: map[uint64]sink.Failure{2: {Class: delivery.ClassPoison, Reason: "no such column"}},
		})

		all, err := newTestReplayer(t, w, store).Replay(t.Context(), operator, []string{"id1", "id2"}, forReal)
		require.NoError(t, err)
		require.Equal(t, []emit.ReplayState{emit.ReplayDelivered, emit.ReplayFailed}, states(all))
		require.Equal(t, "no such column", all[1].Detail)
		require.Equal(t, 1, store.openCount())
	})
}

// When an emitter moves to another node (a handover), running attempts get a long grace period before they are cancelled.
// Closing Config.Hurry shortens it, both for the Run and for its replays.
func TestAHandoverThatIsHurriedCutsOffSooner(t *testing.T) {
	// The grace of a handover is 10 s, and a request to hurry cuts what is left to 2 s.
	for name, test := range map[string]struct{ hurryAfter, ends time.Duration }{
		"never":          {hurryAfter: time.Hour, ends: 10 * time.Second},
		"before it ends": {hurryAfter: -time.Second, ends: 2 * time.Second},
		"meanwhile":      {hurryAfter: 3 * time.Second, ends: 5 * time.Second},
		"late":           {hurryAfter: 9 * time.Second, ends: 10 * time.Second},
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				w := newHarness(t)
				store := newMemoryLetters(1)
				w.deliver = func(ctx context.Context, _ *emit.Batch) emit.Result {
					<-ctx.Done()
					return transientFailure()
				}
				w.addEvent()

				hurry := make(chan struct{})
				cfg := config()
				cfg.Hurry = hurry

				// A Run and a replay each have an attempt that hangs.
				ctx, stop := context.WithCancelCause(t.Context())
				var parts sync.WaitGroup
				parts.Go(func() {
					require.NoError(t, emit.Run(ctx, cfg, emit.Deps{Source: w, Proposer: w, DeadLetters: w, Lease: w, Target: w.target(cfg)}))
				})
				r, err := NewReplayer(ctx, Config{Config: cfg}, Deps{
					Deps:    emit.Deps{Proposer: store, Lease: w, Target: w.target(cfg)},
					Letters: store,
				})
				require.NoError(t, err)
				parts.Go(func() { _, _ = r.Replay(t.Context(), operator, []string{"id1"}, forReal) })
				time.Sleep(2 * time.Second)

				parts.Go(func() {
					time.Sleep(test.hurryAfter)
					close(hurry)
				})
				synctest.Wait()

				began := time.Now()
				stop(emit.ErrHandover)
				r.Close()
				require.Equal(t, test.ends, time.Since(began).Round(100*time.Millisecond))

				// The Run ends at the same time as the replayer.
				parts.Wait()
				if test.hurryAfter < time.Hour {
					require.Equal(t, max(test.ends, test.hurryAfter), time.Since(began).Round(100*time.Millisecond))
				}
				require.Empty(t, w.outcomes, "no attempt is counted")
			})
		})
	}
}
