package replay

import (
	"context"
	"slices"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"penstock/emit"
	"penstock/emit/sink"
	"penstock/internal/delivery"
	"penstock/internal/spec"
)

func (g *memoryLetters) ids() (ids []string) {
	for _, l := range g.letters {
		ids = append(ids, l.ID)
	}
	return ids
}

func replayOf(t *testing.T, r *Replayer, ids ...string) []emit.ReplayStatus {
	all, err := r.Replay(t.Context(), operator, ids, false)
	require.NoError(t, err)
	synctest.Wait()
	return all
}

func TestAllRequestsByIDShareFourSlotsAndLeaveTheScheduleItsOwn(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		w, g := newHarness(t), newMemoryLetters(7)
		w.deliver = acceptAfter(time.Second)
		r := replayer(t, w, g)
		for _, id := range g.ids()[1:] {
			go func() { _, _ = r.Replay(t.Context(), operator, []string{id}, false) }()
		}
		synctest.Wait()
		r.scan(t.Context(), 0)
		require.Equal(t, inMillis(0, 0, 0, 0, 0, 1000, 1000), w.sendTimes())
	})
}

func TestAClosingReplayerGivesItsAttemptsTheGraceOfItsEmitter(t *testing.T) {
	const never = time.Hour
	for _, c := range []struct {
		cause               error
		attempt, hurry, end time.Duration
	}{
		{nil, time.Second, never, time.Second},
		{nil, never, never, 2 * time.Second},
		{emit.ErrHandover, never, never, 10 * time.Second},
		{emit.ErrHandover, never, time.Second, 3 * time.Second},
		{emit.ErrHandover, 2 * time.Second, time.Second, 2 * time.Second},
	} {
		synctest.Test(t, func(t *testing.T) {
			w, g, cfg, hurry := newHarness(t), newMemoryLetters(2), config(), make(chan struct{})
			cfg.Hurry, w.deliver = hurry, acceptAfter(c.attempt)
			defer time.AfterFunc(c.hurry, func() { close(hurry) }).Stop()
			ctx, cancel := context.WithCancelCause(t.Context())
			r, err := NewReplayer(ctx, Config{Config: cfg}, Deps{Deps: emit.Deps{Proposer: g, Lease: w, Target: w.target(cfg)}, Letters: g})
			require.NoError(t, err)
			go func() { _, _ = r.Replay(t.Context(), operator, []string{"id1"}, false) }()
			synctest.Wait()
			cancel(c.cause)
			r.Close()
			require.Equal(t, []any{c.end, c.attempt == never}, []any{time.Since(w.began), g.open() == 2}, "%+v", c)
			require.Contains(t, replayOf(t, r, "id2")[0].Detail, "stopping")
			r.scan(t.Context(), 0)
			require.Equal(t, 1, g.claims, "a closed replayer claims nothing")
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

func TestAReplayThatIsStoppedAtItsClaimSaysWhyAndReleasesOnlyWhatItMayHold(t *testing.T) {
	discard := func(seqs ...int) func(*harness, *memoryLetters, *Replayer) {
		return func(_ *harness, g *memoryLetters, _ *Replayer) {
			g.change(func(l *storedLetter) { l.state = delivery.LetterResolved }, seqs...)
		}
	}
	for _, c := range []struct {
		happens  func(*harness, *memoryLetters, *Replayer)
		state    emit.ReplayState
		detail   string
		released [][]uint64
	}{
		{discard(1, 2), emit.ReplayResolved, "", nil},
		{discard(2), emit.ReplayInProgress, "same batch", [][]uint64{{1}}},
		{func(_ *harness, g *memoryLetters, _ *Replayer) { g.claimErr = emit.ErrStaleEpoch }, emit.ReplayNotDelivered, "stale epoch", nil},
		{func(_ *harness, g *memoryLetters, _ *Replayer) { g.claimErr = errRejected }, emit.ReplayNotDelivered, "rejected", [][]uint64{{1, 2}}},
		{func(w *harness, _ *memoryLetters, _ *Replayer) { w.setLease(false) }, emit.ReplayNotDelivered, "lease", [][]uint64{{1, 2}}},
		{func(_ *harness, _ *memoryLetters, r *Replayer) { r.cutOff() }, emit.ReplayNotDelivered, "stopping", [][]uint64{{1, 2}}},
	} {
		synctest.Test(t, func(t *testing.T) {
			w, g := newHarness(t), &hookedLetters{memoryLetters: newMemoryLetters(2)}
			g.share()
			r := replayer(t, w, g.memoryLetters)
			r.deps.Letters, g.before = g, func() { c.happens(w, g.memoryLetters, r) }
			got := replayOf(t, r, "id1")[0]
			require.Equal(t, []any{c.state, c.released, 0}, []any{got.State, g.released, len(w.sends)}, c.detail)
			require.Contains(t, got.Detail, c.detail)
		})
	}
}

func TestTheOutcomeOfAReplaySaysWhereTheEventWent(t *testing.T) {
	for _, want := range []string{"", "copied to 7:0"} {
		withBatchOfLetters(t, nil, func(t *testing.T, w *harness, g *faultyLetters, r *Replayer) {
			w.deliver = result(emit.Result{OK: true, Reason: "copied to 7:0"})
			if want != "" {
				r.cfg.Emitter.Queue = new(spec.Queue)
			}
			all, err := r.Replay(t.Context(), operator, []string{"id1"}, false)
			require.NoError(t, err)
			require.Equal(t, []string{want, want}, []string{all[0].Detail, g.outcomes[0].Reason})
		})
	}
}

func TestTheLogGetsALimitedNumberOfReasonsAndTheVolumeAll(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		w, g := newHarness(t), &faultyLetters{memoryLetters: newMemoryLetters(reasonsPerReplay + 1), fails: map[string]int{}}
		failures := map[uint64]sink.Failure{}
		for _, l := range g.letters {
			l.Shared, l.BatchID, failures[l.Seq] = true, "batch", sink.Failure{Class: delivery.ClassPermanent, Reason: l.ID}
		}
		w.deliver = result(emit.Result{Class: delivery.ClassPermanent, Failures: failures})
		r := replayer(t, w, g.memoryLetters)
		r.deps.Proposer = g
		replayOf(t, r, "id1")
		require.Equal(t, reasonsPerReplay, slices.IndexFunc(g.outcomes, func(o emit.Outcome) bool { return o.Reason == "" }))
		require.False(t, slices.ContainsFunc(g.volume, func(x Result) bool { return x.Attempt.Reason != x.Letter.ID }))
	})
}

func TestALetterInAnotherReplayHoldsUpOnlyTheLaterOnesThatAChainOfKeysTiesToIt(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		w, g := newHarness(t), newMemoryLetters(14) // letters share a key if they are four apart
		g.letters[4].holder = [16]byte{9}
		g.change(func(l *storedLetter) { l.Shared = true }, 9, 10)
		r := replayer(t, w, g, func(c *Config) { c.Order = spec.OrderKey })
		require.Equal(t, []emit.ReplayState{emit.ReplayNotDelivered, emit.ReplayNotDelivered, emit.ReplayInProgress, emit.ReplayDelivered, emit.ReplayDelivered, emit.ReplayDelivered},
			states(replayOf(t, r, "id14", "id9", "id5", "id1", "id6", "id11")))
		require.Equal(t, []int{3, 3}, []int{len(w.sends), g.claims})
	})
}

func TestAReplayCommitsItsResultOnlyOnceTheLeaseIsBack(t *testing.T) {
	withBatchOfLetters(t, nil, func(t *testing.T, w *harness, _ *faultyLetters, r *Replayer) {
		w.deliver = func(context.Context, *emit.Batch) emit.Result { w.setLease(false); return emit.Result{OK: true} }
		time.AfterFunc(time.Minute, func() { w.setLease(true) })
		require.Equal(t, emit.ReplayDelivered, replayOf(t, r, "id1")[0].State)
		require.InDelta(t, 61, time.Since(w.began).Seconds(), 1)
	})
}

func TestPoisonIsReplayedOnlyWithForceAndThenWithItsWholeEvent(t *testing.T) {
	withBatchOfLetters(t, nil, func(t *testing.T, w *harness, g *faultyLetters, r *Replayer) {
		g.change(func(l *storedLetter) { l.Poison = true }, 1, 2, 3)
		w.deliver = func(_ context.Context, b *emit.Batch) emit.Result {
			return emit.Result{OK: b.Deliveries[2].Event.ID == "eid3"}
		}
		require.Contains(t, replayOf(t, r, "id1")[0].Detail, "only with force")
		require.Equal(t, emit.ReplayDelivered, replayAll(t, r, Claim{ID: operator.ID, Force: true}, false)[0])
	})
}

// resolvingLetters is a memoryLetters whose letters are resolved just after they were found.
type resolvingLetters struct{ *memoryLetters }

func (g resolvingLetters) Siblings(ctx context.Context, l OpenLetter) ([]OpenLetter, error) {
	g.change(func(l *storedLetter) { l.state = delivery.LetterResolved }, int(l.Seq))
	return g.memoryLetters.Siblings(ctx, l)
}

func TestALetterThatIsResolvedDuringItsLookupDoesNotSendItsBatch(t *testing.T) {
	withBatchOfLetters(t, nil, func(t *testing.T, w *harness, g *faultyLetters, r *Replayer) {
		r.deps.Letters = resolvingLetters{g.memoryLetters}
		require.Equal(t, emit.ReplayResolved, replayOf(t, r, "id1")[0].State)
		require.Empty(t, w.sends)
	})
}

func TestAFilteredLetterWhoseClaimFailsOnceIsNeitherClosedNorSent(t *testing.T) {
	withBatchOfLetters(t, choices(slices.Repeat([]Choice{{Filtered: true}}, 3)...), func(t *testing.T, w *harness, g *faultyLetters, r *Replayer) {
		g.fails["Claim"] = 1
		require.Equal(t, emit.ReplayNotDelivered, replayOf(t, r, "id1")[0].State)
		require.Equal(t, []int{0, 0, 0}, []int{len(w.sends), len(g.outcomes), g.claimed()})
	})
}

func TestAReplayCommitsNothingForALetterThatItLeftOut(t *testing.T) {
	withBatchOfLetters(t, choices(Choice{}, Choice{Rejection: "no"}, Choice{}), func(t *testing.T, w *harness, g *faultyLetters, r *Replayer) {
		w.deliver = func(_ context.Context, b *emit.Batch) emit.Result {
			return emit.Result{OK: b.Replay && b.Part && b.First == 1 && b.Last == 3}
		}
		require.Equal(t, []emit.ReplayState{emit.ReplayDelivered, emit.ReplayForbidden, emit.ReplayDelivered}, replayAll(t, r, operator, false))
		require.Equal(t, 1, g.open())
	})
}

func TestAReplayWithoutADescriptorUsesNoRedelivery(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		w, g := newHarness(t), newMemoryLetters(1)
		w.deliver = func(context.Context, *emit.Batch) emit.Result { return sink.NoDescriptor }
		all, err := replayer(t, w, g).Replay(t.Context(), operator, []string{"id1"}, false)
		require.NoError(t, err)
		synctest.Wait()
		require.Equal(t, []emit.ReplayState{emit.ReplayNotDelivered}, states(all))
		require.Zero(t, g.letters[0].Redeliveries)
		require.Zero(t, g.letters[0].holder, "the claim is released")
	})
}

func TestAReplayResolvesOnlyTheLettersThatArrived(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		w, g := newHarness(t), newMemoryLetters(2)
		g.letters[0].Shared, g.letters[1].Shared = true, true
		w.deliver = result(emit.Result{
			Class:    delivery.ClassTransient,
			Failures: map[uint64]sink.Failure{2: {Class: delivery.ClassPoison, Reason: "no such column"}},
		})
		all, err := replayer(t, w, g).Replay(t.Context(), operator, []string{"id1", "id2"}, false)
		require.NoError(t, err)
		require.Equal(t, []emit.ReplayState{emit.ReplayDelivered, emit.ReplayNotDelivered}, states(all))
		require.Equal(t, "no such column", all[1].Detail)
		require.Equal(t, 1, g.open())
	})
}

// An owner that hands over keeps its longer grace only until it is told to hurry.
func TestAHandoverThatIsHurriedCutsOffSooner(t *testing.T) {
	for name, test := range map[string]struct{ hurryAfter, ends time.Duration }{
		"never": {time.Hour, 10 * time.Second}, "before it ends": {-time.Second, 2 * time.Second}, "meanwhile": {3 * time.Second, 5 * time.Second},
		"late": {9 * time.Second, 10 * time.Second},
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				w, g := newHarness(t), newMemoryLetters(1)
				w.deliver = func(ctx context.Context, _ *emit.Batch) emit.Result {
					<-ctx.Done()
					return transient()
				}
				w.add(1)
				hurry := make(chan struct{})
				cfg := config()
				cfg.Hurry = hurry
				ctx, stop := context.WithCancelCause(t.Context())
				var parts sync.WaitGroup
				parts.Go(func() {
					require.NoError(t, emit.Run(ctx, cfg, emit.Deps{Source: w, Proposer: w, DeadLetters: w, Lease: w, Target: w.target(cfg)}))
				})
				r, err := NewReplayer(ctx, Config{Config: cfg}, Deps{Deps: emit.Deps{Proposer: g, Lease: w, Target: w.target(cfg)}, Letters: g})
				require.NoError(t, err)
				parts.Go(func() { _, _ = r.Replay(t.Context(), operator, []string{"id1"}, false) })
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
				parts.Wait()
				if test.hurryAfter < time.Hour {
					require.Equal(t, max(test.ends, test.hurryAfter), time.Since(began).Round(100*time.Millisecond))
				}
				require.Empty(t, w.outcomes, "no attempt is counted")
			})
		})
	}
}
