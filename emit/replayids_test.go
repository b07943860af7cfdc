package emit

import (
	"context"
	"slices"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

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

func replayOf(t *testing.T, r *Replayer, ids ...string) []ReplayStatus {
	all, err := r.Replay(t.Context(), operator, ids, false)
	require.NoError(t, err)
	synctest.Wait()
	return all
}

func TestAReplayToAnotherEmitterStartsNothingAfterItsRequestHasEnded(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		own, other, g := newHarness(t), newHarness(t), newMemoryLetters(MaxReplayIDs)
		other.deliver = acceptAfter(time.Second)
		r, to := replayer(t, own, g), Receiver{Name: "other", Target: other.target(config())}
		ctx, cancel := context.WithTimeout(t.Context(), time.Second/2)
		defer cancel()
		_, err := r.ReplayTo(ctx, to, operator, g.ids(), false)
		require.NoError(t, err)
		require.Equal(t, []any{0, 4, MaxReplayIDs - 4, time.Second}, []any{len(own.sends), len(other.sends), g.open(), time.Since(own.began)})
		_, err = r.ReplayTo(t.Context(), to, operator, nil, false)
		require.Error(t, err)
	})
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
		{ErrHandover, never, never, 10 * time.Second},
		{ErrHandover, never, time.Second, 3 * time.Second},
		{ErrHandover, 2 * time.Second, time.Second, 2 * time.Second},
	} {
		synctest.Test(t, func(t *testing.T) {
			w, g, cfg, hurry := newHarness(t), newMemoryLetters(2), config(), make(chan struct{})
			cfg.Hurry, w.deliver = hurry, acceptAfter(c.attempt)
			defer time.AfterFunc(c.hurry, func() { close(hurry) }).Stop()
			ctx, cancel := context.WithCancelCause(t.Context())
			r, err := NewReplayer(ctx, ReplayConfig{Config: cfg}, ReplayDeps{Deps: Deps{Proposer: g, Lease: w, Target: w.target(cfg)}, Letters: g})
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
		state    ReplayState
		detail   string
		released [][]uint64
	}{
		{discard(1, 2), ReplayResolved, "", nil},
		{discard(2), ReplayInProgress, "same batch", [][]uint64{{1}}},
		{func(_ *harness, g *memoryLetters, _ *Replayer) { g.claimErr = ErrStaleEpoch }, ReplayNotDelivered, "stale epoch", nil},
		{func(_ *harness, g *memoryLetters, _ *Replayer) { g.claimErr = errRejected }, ReplayNotDelivered, "rejected", [][]uint64{{1, 2}}},
		{func(w *harness, _ *memoryLetters, _ *Replayer) { w.setLease(false) }, ReplayNotDelivered, "lease", [][]uint64{{1, 2}}},
		{func(_ *harness, _ *memoryLetters, r *Replayer) { r.cutOff() }, ReplayNotDelivered, "stopping", [][]uint64{{1, 2}}},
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
	for _, want := range []string{"", "through emitter other", "copied to 7:0"} {
		withBatchOfLetters(t, nil, func(t *testing.T, w *harness, g *faultyLetters, r *Replayer) {
			w.deliver = result(Result{OK: true, Reason: "copied to 7:0"})
			to := Receiver{Target: r.deps.Target}
			switch want {
			case "through emitter other":
				to.Name = "other"
			case "copied to 7:0":
				r.cfg.Emitter.Queue = new(spec.Queue)
			}
			all, err := r.ReplayTo(t.Context(), to, operator, []string{"id1"}, false)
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
		w.deliver = result(Result{Class: delivery.ClassPermanent, Failures: failures})
		r := replayer(t, w, g.memoryLetters)
		r.deps.Proposer = g
		replayOf(t, r, "id1")
		require.Equal(t, reasonsPerReplay, slices.IndexFunc(g.outcomes, func(o Outcome) bool { return o.Reason == "" }))
		require.False(t, slices.ContainsFunc(g.volume, func(x ReplayResult) bool { return x.Attempt.Reason != x.Letter.ID }))
	})
}

func TestALetterInAnotherReplayHoldsUpOnlyTheLaterOnesThatAChainOfKeysTiesToIt(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		w, g := newHarness(t), newMemoryLetters(14) // letters share a key if they are four apart
		g.letters[4].holder = [16]byte{9}
		g.change(func(l *storedLetter) { l.Shared = true }, 9, 10)
		r := replayer(t, w, g, func(c *ReplayConfig) { c.Order = spec.OrderKey })
		require.Equal(t, []ReplayState{ReplayNotDelivered, ReplayNotDelivered, ReplayInProgress, ReplayDelivered, ReplayDelivered, ReplayDelivered},
			states(replayOf(t, r, "id14", "id9", "id5", "id1", "id6", "id11")))
		require.Equal(t, []int{3, 3}, []int{len(w.sends), g.claims})
	})
}

func TestAReplayCommitsItsResultOnlyOnceTheLeaseIsBack(t *testing.T) {
	withBatchOfLetters(t, nil, func(t *testing.T, w *harness, _ *faultyLetters, r *Replayer) {
		w.deliver = func(context.Context, *Batch) Result { w.setLease(false); return Result{OK: true} }
		time.AfterFunc(time.Minute, func() { w.setLease(true) })
		require.Equal(t, ReplayDelivered, replayOf(t, r, "id1")[0].State)
		require.InDelta(t, 61, time.Since(w.began).Seconds(), 1)
	})
}

func TestPoisonIsReplayedOnlyWithForceAndThenWithItsWholeEvent(t *testing.T) {
	withBatchOfLetters(t, nil, func(t *testing.T, w *harness, g *faultyLetters, r *Replayer) {
		g.change(func(l *storedLetter) { l.Poison = true }, 1, 2, 3)
		w.deliver = func(_ context.Context, b *Batch) Result { return Result{OK: b.Deliveries[2].Event.ID == "eid3"} }
		require.Contains(t, replayOf(t, r, "id1")[0].Detail, "only with force")
		require.Equal(t, ReplayDelivered, replayAll(t, r, Claim{ID: operator.ID, Force: true}, false)[0])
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
		require.Equal(t, ReplayResolved, replayOf(t, r, "id1")[0].State)
		require.Empty(t, w.sends)
	})
}

func TestAFilteredLetterWhoseClaimFailsOnceIsNeitherClosedNorSent(t *testing.T) {
	withBatchOfLetters(t, choices(slices.Repeat([]Choice{{Filtered: true}}, 3)...), func(t *testing.T, w *harness, g *faultyLetters, r *Replayer) {
		g.fails["Claim"] = 1
		require.Equal(t, ReplayNotDelivered, replayOf(t, r, "id1")[0].State)
		require.Equal(t, []int{0, 0, 0}, []int{len(w.sends), len(g.outcomes), g.claimed()})
	})
}
