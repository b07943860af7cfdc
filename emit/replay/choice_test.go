package replay

import (
	"context"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"penstock/emit"
	"penstock/internal/delivery"
	"penstock/internal/untrusted"
)

// faultyLetters is a memoryLetters that notes its outcomes, and whose methods can fail.
type faultyLetters struct {
	*memoryLetters
	outcomes []emit.Outcome
	fails    map[string]int // how often each method still fails
}

func (g *faultyLetters) fail(method string) error {
	g.mu.Lock()
	defer g.mu.Unlock()
	g.fails[method]--
	if g.fails[method] >= 0 {
		return errRejected
	}
	return nil
}

func (g *faultyLetters) Propose(ctx context.Context, outcomes []emit.Outcome) error {
	if err := g.fail("Propose"); err != nil {
		return err
	}
	g.mu.Lock()
	g.outcomes = append(g.outcomes, outcomes...)
	g.mu.Unlock()
	return g.memoryLetters.Propose(ctx, outcomes)
}

func (g *faultyLetters) Find(ctx context.Context, id string) (OpenLetter, delivery.LetterState, error) {
	if err := g.fail("Find"); err != nil {
		return OpenLetter{}, delivery.LetterOpen, err
	}
	return g.memoryLetters.Find(ctx, id)
}

func (g *faultyLetters) Load(ctx context.Context, letters []OpenLetter) ([]emit.Delivery, error) {
	all, _ := g.memoryLetters.Load(ctx, letters)
	if g.fail("Load a part") != nil {
		return all[1:], nil
	}
	return all, g.fail("Load")
}

func (g *faultyLetters) Claim(ctx context.Context, c Claim, seqs []uint64) ([]delivery.LetterState, error) {
	all, _ := g.memoryLetters.Claim(ctx, c, seqs)
	if g.fail("Claim a part") != nil {
		return all[1:], nil
	}
	return all, g.fail("Claim")
}

func (g *faultyLetters) ReleaseStale(context.Context) error { return g.fail("ReleaseStale") }

// claimedCount returns the number of letters that any replay holds.
func (g *faultyLetters) claimedCount() (n int) {
	g.change(func(l *storedLetter) {
		if l.holder != [16]byte{} {
			n++
		}
	}, 1, 2, 3)
	return n
}

// withBatchOfThreeLetters has three dead letters of one batch. choose may be nil.
func withBatchOfThreeLetters(t *testing.T, choose func(context.Context, []OpenLetter) ([]Choice, error), test func(*testing.T, *harness, *faultyLetters, *Replayer)) {
	synctest.Test(t, func(t *testing.T) {
		w := newHarness(t)
		g := &faultyLetters{memoryLetters: newMemoryLetters(3), fails: map[string]int{}}
		g.change(func(l *storedLetter) {
			l.Shared = true
			l.BatchID = "batch"
		}, 1, 2, 3)

		deps := Deps{Deps: emit.Deps{Proposer: g, Lease: w, Target: w.target(config())}, Letters: g}
		deps.Choose = choose
		r, err := NewReplayer(t.Context(), Config{Config: config()}, deps)
		require.NoError(t, err)
		defer r.Close()

		test(t, w, g, r)
	})
}

// These name the last argument of Replayer.Replay.
const (
	asDryRun = true
	forReal  = false
)

// replayAll replays the three letters of withBatchOfThreeLetters, and returns their states.
func replayAll(t *testing.T, r *Replayer, claim Claim, dryRun bool) []emit.ReplayState {
	all, err := r.Replay(t.Context(), claim, []string{"id1", "id2", "id3"}, dryRun)
	require.NoError(t, err)
	synctest.Wait()
	return states(all)
}

// choices returns a selection with a fixed choice for each letter. The zero Choice sends the letter.
func choices(all ...Choice) func(context.Context, []OpenLetter) ([]Choice, error) {
	return func(context.Context, []OpenLetter) ([]Choice, error) { return all, nil }
}

// Before a replay, the Choose hook decides for each dead letter whether to send it, to close it unsent because it is
// filtered out, or to refuse it. A dry run reports those decisions and changes nothing.
func TestAReplaySendsClosesOrRejectsEachLetterAsTheSelectionSays(t *testing.T) {
	withBatchOfThreeLetters(t, choices(Choice{}, Choice{Filtered: true}, Choice{Rejection: "no"}), func(t *testing.T, w *harness, store *faultyLetters, r *Replayer) {
		planned := replayAll(t, r, operator, asDryRun)
		require.Equal(t, []emit.ReplayState{emit.ReplayWould, emit.ReplayWouldFilter, emit.ReplayForbidden}, planned)
		require.Zero(t, store.claims)

		got := replayAll(t, r, operator, forReal)
		require.Equal(t, []emit.ReplayState{emit.ReplayDelivered, emit.ReplayFiltered, emit.ReplayForbidden}, got)
		require.Len(t, w.sends, 1)
		require.Equal(t, []uint64{1}, w.sends[0].seqs)

		require.ElementsMatch(t, []emit.Outcome{
			{First: 1, Last: 1, Kind: delivery.Replayed, Attempts: 1, Status: 200, At: w.began},
			{First: 2, Last: 2, Kind: delivery.Filtered, At: w.began},
		}, store.outcomes)
		require.Len(t, store.volume, 2)
		require.True(t, store.volume[0].Closed)
		require.True(t, store.volume[1].Closed)
	})
}

// Only the replay of a whole batch uses the batch's id. If a part used it, the destination would take a later replay of the
// rest for a duplicate.
func TestEachPartOfABatchIsSentUnderAnIDOfItsOwn(t *testing.T) {
	var ids []string

	// Replay the whole batch, its last two letters, and its first two.
	for _, choose := range [][]Choice{{{}, {}, {}}, {{Rejection: "no"}, {}, {}}, {{}, {}, {Rejection: "no"}}} {
		withBatchOfThreeLetters(t, choices(choose...), func(t *testing.T, w *harness, _ *faultyLetters, r *Replayer) {
			replayAll(t, r, operator, forReal)
			require.NotContains(t, ids, w.sentIDs()[0])
			ids = append(ids, w.sentIDs()...)
		})
	}

	require.Equal(t, "batch", ids[0])
}

// If the hook that applies the emitter's filter to dead letters fails, nothing is sent. A replay with IgnoreFilter still
// succeeds.
func TestASelectionThatFailsLetsNothingThroughUnlessItIsIgnored(t *testing.T) {
	fails := func(context.Context, []OpenLetter) ([]Choice, error) { return nil, errRejected }
	withBatchOfThreeLetters(t, fails, func(t *testing.T, w *harness, _ *faultyLetters, r *Replayer) {
		got := replayAll(t, r, operator, forReal)
		require.Equal(t, []emit.ReplayState{emit.ReplayNotSent, emit.ReplayNotSent, emit.ReplayNotSent}, got)
		require.Empty(t, w.sentIDs())

		require.Equal(t, emit.ReplayDelivered, replayAll(t, r, Claim{ID: operator.ID, IgnoreFilter: true}, forReal)[0])
	})
}

// A replay finds its dead letters, claims them to exclude other replays, and loads their events. If any of those steps fails
// or returns too few results, nothing is sent and no letter stays claimed.
func TestAReplayThatFailsBeforeItsAttemptSendsNothingAndKeepsNoClaim(t *testing.T) {
	for _, method := range []string{"Find", "Claim", "Claim a part", "Load", "Load a part"} {
		withBatchOfThreeLetters(t, nil, func(t *testing.T, w *harness, store *faultyLetters, r *Replayer) {
			store.fails[method] = 100

			got := replayAll(t, r, operator, forReal)
			require.Equal(t, []emit.ReplayState{emit.ReplayNotSent, emit.ReplayNotSent, emit.ReplayNotSent}, got, method)
			require.Empty(t, w.sentIDs(), method)
			require.Zero(t, store.claimedCount(), method)
		})
	}
}

// A replay claims its dead letters to exclude other replays. If another one holds one letter of the batch, this replay
// neither sends nor closes any of them, and releases the rest.
func TestABatchIsClaimedWholeOrNotAtAll(t *testing.T) {
	for _, choose := range [][]Choice{{{}, {}, {}}, {{Filtered: true}, {Filtered: true}, {Filtered: true}}} {
		withBatchOfThreeLetters(t, choices(choose...), func(t *testing.T, w *harness, store *faultyLetters, r *Replayer) {
			store.letter(3).holder = otherReplay

			got := replayAll(t, r, operator, forReal)
			require.Equal(t, []emit.ReplayState{emit.ReplayInProgress, emit.ReplayInProgress, emit.ReplayInProgress}, got)
			require.Empty(t, w.sentIDs())
			require.Empty(t, store.outcomes)
			require.Equal(t, 1, store.claimedCount(), "only the other replay's claim is left")
			require.Equal(t, otherReplay, store.letter(3).holder)
		})
	}
}

// The outcome of a failed replay is proposed again until it commits. The attempt is then also added to the dead letter's
// record on disk (the volume).
func TestTheResultOfAReplayIsProposedUntilItIsCommittedAndThenReachesTheVolume(t *testing.T) {
	withBatchOfThreeLetters(t, nil, func(t *testing.T, w *harness, store *faultyLetters, r *Replayer) {
		store.fails["Propose"] = 3
		w.deliver = alwaysRespond(emit.Result{
			Class:  delivery.ClassPermanent,
			Status: 400,
			Reason: "bad\n",
			Body:   untrusted.Stored([]byte("body")),
		})

		require.Equal(t, emit.ReplayFailed, replayAll(t, r, operator, forReal)[0])
		require.Equal(t, (20+40+80)*time.Millisecond, time.Since(w.began), "the pauses after the three failed proposals")

		failure := delivery.Attempt{Class: delivery.ClassPermanent, Status: 400, Reason: "bad ", Body: untrusted.Stored([]byte("body"))}
		require.Equal(t, []emit.Outcome{
			{
				First:       1,
				Last:        3,
				Fingerprint: delivery.FingerprintOf(r.cfg.IDKey, failure),
				Kind:        delivery.ReplayFailed,
				Attempts:    1,
				At:          w.began,
				Class:       delivery.ClassPermanent,
				Status:      400,
				Reason:      "bad ",
			},
		}, store.outcomes)
		require.Equal(t, Result{
			Letter: OpenLetter{ID: "id1", Seq: 1, Redeliveries: 1, BatchID: "batch", Shared: true},
			Attempt: delivery.Attempt{
				At:     w.began,
				Class:  delivery.ClassPermanent,
				Status: 400,
				Reason: "bad ",
				Body:   untrusted.Stored([]byte("body")),
			},
		}, store.volume[0])
	})
}

// Dead letters may still be claimed by the replays of an earlier process. Prepare keeps trying to release those claims, and
// returns true only once it has.
func TestAReplayerIsPreparedOnlyWhenItsOldClaimsAreReleased(t *testing.T) {
	withBatchOfThreeLetters(t, nil, func(t *testing.T, w *harness, store *faultyLetters, r *Replayer) {
		store.fails["ReleaseStale"] = 5

		// Prepare tries once a second, so the first call uses up three failures, and the second call the other two.
		ctx, cancel := context.WithTimeout(t.Context(), 2500*time.Millisecond)
		defer cancel()
		require.False(t, r.Prepare(ctx))
		require.True(t, r.Prepare(t.Context()))
		require.Equal(t, 4500*time.Millisecond, time.Since(w.began))
	})
}

func TestEachMissingPartOfAReplayerIsRejected(t *testing.T) {
	w := newHarness(t)
	store := newMemoryLetters(0)
	for i, drop := range []func(*Config, *Deps){
		func(_ *Config, d *Deps) { d.Proposer = nil },
		func(_ *Config, d *Deps) { d.Lease = nil },
		func(_ *Config, d *Deps) { d.Target = nil },
		func(_ *Config, d *Deps) { d.Letters = nil },
		func(c *Config, _ *Deps) { c.Semantics = "" },
	} {
		cfg := Config{Config: config()}
		deps := Deps{Deps: emit.Deps{Proposer: store, Lease: w, Target: w.target(config())}, Letters: store}
		drop(&cfg, &deps)

		_, err := NewReplayer(t.Context(), cfg, deps)
		require.Error(t, err, i)
	}
}
