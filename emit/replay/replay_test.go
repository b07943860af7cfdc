package replay

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"penstock/emit"
	"penstock/event"
	"penstock/internal/delivery"
	"penstock/internal/loop"
	"penstock/internal/spec"
)

// memoryLetters is the authority over the dead letters of one emitter, in memory.
type memoryLetters struct {
	mu         sync.Mutex
	letters    []*storedLetter
	maxRetries uint32
	claims     int
	stale      int
	claimErr   error
	readErr    error
	unreadable uint64 // Load fails for this sequence number
	proposeErr error
	volume     []Result
}

type storedLetter struct {
	OpenLetter
	state    delivery.LetterState // open, resolved
	holder   [16]byte
	underWay bool // in this process
}

func newMemoryLetters(n int) *memoryLetters {
	g := &memoryLetters{maxRetries: 5}
	for i := range n {
		g.letters = append(g.letters, &storedLetter{
			state: delivery.LetterOpen,
			OpenLetter: OpenLetter{
				ID:      fmt.Sprintf("id%d", i+1),
				Seq:     uint64(i + 1),
				BatchID: fmt.Sprintf("c%d", i/2),
			},
		})
	}
	return g
}

func (*memoryLetters) Await(context.Context) {}

func (g *memoryLetters) Replayable(_ context.Context, after uint64, limit int) (out []OpenLetter, err error) {
	g.mu.Lock()
	defer g.mu.Unlock()
	for _, l := range g.letters {
		fit := l.state == delivery.LetterOpen && !l.Poison && !l.Rejected && l.Redeliveries < g.maxRetries
		if l.Seq > after && fit && len(out) < limit {
			out = append(out, l.OpenLetter)
			out[len(out)-1].Claimed = l.holder != [16]byte{}
		}
	}
	return out, nil
}

func (g *memoryLetters) Stamp() int64 { return time.Now().UnixNano() }

// change edits the letters while a Replayer runs.
func (g *memoryLetters) change(edit func(*storedLetter), seqs ...int) {
	g.mu.Lock()
	defer g.mu.Unlock()
	for _, seq := range seqs {
		edit(g.letters[seq-1])
	}
}

func (g *memoryLetters) Find(_ context.Context, id string) (OpenLetter, delivery.LetterState, error) {
	g.mu.Lock()
	defer g.mu.Unlock()
	for _, l := range g.letters {
		if l.ID == id {
			if l.state == delivery.LetterOpen && l.holder != [16]byte{} {
				return l.OpenLetter, delivery.LetterInProgress, nil
			}
			return l.OpenLetter, l.state, nil
		}
	}
	return OpenLetter{}, delivery.LetterNotFound, nil
}

func (g *memoryLetters) Siblings(_ context.Context, of OpenLetter) (out []OpenLetter, err error) {
	g.mu.Lock()
	defer g.mu.Unlock()
	if g.readErr != nil {
		return nil, g.readErr
	}
	for _, l := range g.letters {
		if l.BatchID == of.BatchID && l.Poison == of.Poison && l.state == delivery.LetterOpen {
			out = append(out, l.OpenLetter)
		}
	}
	return out, nil
}

func (g *memoryLetters) Load(_ context.Context, letters []OpenLetter) (out []emit.Delivery, err error) {
	for _, l := range letters {
		if l.Seq == g.unreadable {
			return nil, errors.New("bad checksum")
		}
		out = append(out, emit.Delivery{Seq: l.Seq, OrderKey: 1 + l.Seq%4, Position: event.Position{Index: l.Seq}, Event: event.Event{ID: "e" + l.ID}})
	}
	return out, nil
}

func (g *memoryLetters) Claim(_ context.Context, c Claim, seqs []uint64) (out []delivery.LetterState, err error) {
	g.mu.Lock()
	defer g.mu.Unlock()
	g.claims++
	if g.claimErr != nil {
		return nil, g.claimErr
	}
	for _, seq := range seqs {
		l := g.letters[seq-1]
		switch {
		case l.state != delivery.LetterOpen:
			out = append(out, l.state)
		case l.holder != [16]byte{} && l.holder != c.ID:
			out = append(out, delivery.LetterInProgress)
		case c.Scheduled && l.Redeliveries >= g.maxRetries:
			out = append(out, delivery.LetterExhausted)
		default:
			l.holder, l.underWay = c.ID, true
			out = append(out, delivery.LetterOpen)
		}
	}
	return out, nil
}

func (g *memoryLetters) Release(_ context.Context, c Claim, seqs []uint64) error {
	g.mu.Lock()
	defer g.mu.Unlock()
	for _, seq := range seqs {
		if l := g.letters[seq-1]; l.holder == c.ID {
			l.holder, l.underWay = [16]byte{}, false
		}
	}
	return nil
}

func (g *memoryLetters) Over(c Claim, seqs []uint64) {
	g.mu.Lock()
	defer g.mu.Unlock()
	for _, seq := range seqs {
		if l := g.letters[seq-1]; l.holder == c.ID {
			l.underWay = false
		}
	}
}

func (g *memoryLetters) ReleaseStale(context.Context) error {
	g.mu.Lock()
	defer g.mu.Unlock()
	g.stale++
	for _, l := range g.letters {
		if !l.underWay {
			l.holder = [16]byte{}
		}
	}
	return nil
}

func (g *memoryLetters) Resolved(_ context.Context, results []Result) {
	g.mu.Lock()
	defer g.mu.Unlock()
	g.volume = append(g.volume, results...)
}

func (g *memoryLetters) Propose(_ context.Context, outcomes []emit.Outcome) error {
	g.mu.Lock()
	defer g.mu.Unlock()
	if g.proposeErr != nil {
		return g.proposeErr
	}
	for _, o := range outcomes {
		for seq := o.First; seq <= o.Last; seq++ {
			l := g.letters[seq-1]
			if o.Kind == delivery.Replayed {
				l.state = delivery.LetterResolved
			} else if l.holder != [16]byte{} {
				l.Redeliveries += o.Attempts
			}
			l.holder, l.underWay = [16]byte{}, false
		}
	}
	return nil
}

func (g *memoryLetters) open() (n int) {
	g.mu.Lock()
	defer g.mu.Unlock()
	for _, l := range g.letters {
		if l.state == delivery.LetterOpen {
			n++
		}
	}
	return n
}

func replayer(t *testing.T, w *harness, g *memoryLetters, change ...func(*Config)) *Replayer {
	t.Helper()
	cfg := Config{Config: config()}
	for _, c := range change {
		c(&cfg)
	}
	r, err := NewReplayer(t.Context(), cfg, Deps{Deps: emit.Deps{Proposer: g, Lease: w, Target: w.target(cfg.Config), Control: w.control}, Letters: g})
	require.NoError(t, err)
	t.Cleanup(r.Close)
	return r
}

func states(all []emit.ReplayStatus) (out []emit.ReplayState) {
	for _, s := range all {
		out = append(out, s.State)
	}
	return out
}

var operator = Claim{ID: [16]byte{1}}

func TestEachIDHasAStatusAndOnlyValidOnesAreSentOnce(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		w, g := newHarness(t), newMemoryLetters(50)
		g.letters[10].Poison = true
		g.letters[11].state = delivery.LetterResolved
		g.letters[12].holder = [16]byte{9}
		w.deliver = func(_ context.Context, c *emit.Batch) emit.Result {
			if c.First == 5 {
				return transient()
			}
			return emit.Result{OK: true}
		}
		r := replayer(t, w, g)
		ids := []string{"id1", "id2", "id1", "nobody", "id5", "id11", "id12", "id13", "id2"}
		all, err := r.Replay(t.Context(), operator, ids, false)
		require.NoError(t, err)
		require.Equal(t, []emit.ReplayState{
			emit.ReplayDelivered, emit.ReplayDelivered, emit.ReplayDelivered, emit.ReplayNotFound, emit.ReplayNotDelivered, emit.ReplayForbidden, emit.ReplayResolved,
			emit.ReplayInProgress, emit.ReplayDelivered,
		}, states(all))
		counts, err := emit.CountReplay(ids, all)
		require.NoError(t, err)
		require.Equal(t, 4, counts[emit.ReplayDelivered])
		require.ElementsMatch(t, []string{"c0", "c0", "c2"}, w.order(), "two letters of one batch, and one letter that fails")
		require.EqualValues(t, 1, g.letters[4].Redeliveries)

		_, err = r.Replay(t.Context(), operator, make([]string, 51), false)
		require.Error(t, err)
		_, err = r.Replay(t.Context(), operator, nil, false)
		require.Error(t, err)
		forced, err := r.Replay(t.Context(), Claim{ID: [16]byte{2}, Force: true}, []string{"id11"}, false)
		require.NoError(t, err)
		require.Equal(t, []emit.ReplayState{emit.ReplayDelivered}, states(forced))
		n := len(w.order())
		dry, err := r.Replay(t.Context(), operator, []string{"id1", "id20"}, true)
		require.NoError(t, err)
		require.Equal(t, []emit.ReplayState{emit.ReplayResolved, emit.ReplayWould}, states(dry))
		require.Len(t, w.order(), n, "a dry run sends nothing")
		synctest.Wait()
		require.Len(t, g.volume, 4, "the volume learns of each")
		require.Equal(t, "503", g.volume[slices.IndexFunc(g.volume, func(x Result) bool { return !x.Closed })].Attempt.Reason)
	})
}

func TestTwoOperatorsAtOnceDeliverOnce(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		w, g := newHarness(t), newMemoryLetters(20)
		w.deliver = func(ctx context.Context, _ *emit.Batch) emit.Result {
			loop.Sleep(ctx, time.Second)
			return emit.Result{OK: true}
		}
		var ids []string
		for _, l := range g.letters {
			ids = append(ids, l.ID)
		}
		r := replayer(t, w, g)
		var all [2][]emit.ReplayStatus
		var group sync.WaitGroup
		for i := range all {
			group.Go(func() { all[i], _ = r.Replay(t.Context(), Claim{ID: [16]byte{byte(i + 1)}}, ids, false) })
		}
		group.Wait()
		require.Len(t, w.order(), 20, "each letter is sent once")
		for i := range ids {
			pair := []emit.ReplayState{all[0][i].State, all[1][i].State}
			require.Contains(t, pair, emit.ReplayDelivered)
			require.NotEqual(t, pair[0], pair[1])
		}
	})
}

func TestATimeoutIsUnknownAndTheReplayContinues(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		w, g := newHarness(t), newMemoryLetters(2)
		w.deliver = func(ctx context.Context, c *emit.Batch) emit.Result {
			if c.First == 2 {
				loop.Sleep(ctx, 10*time.Second)
			}
			return emit.Result{OK: true}
		}
		r := replayer(t, w, g)
		ctx, cancel := context.WithTimeout(t.Context(), time.Second)
		defer cancel()
		ids := []string{"id1", "id2"}
		all, err := r.Replay(ctx, operator, ids, false)
		require.NoError(t, err)
		require.Equal(t, []emit.ReplayState{emit.ReplayDelivered, emit.ReplayUnknown}, states(all))
		again, err := r.Replay(t.Context(), Claim{ID: [16]byte{2}}, ids[1:], false)
		require.NoError(t, err)
		require.Equal(t, []emit.ReplayState{emit.ReplayInProgress}, states(again))
		time.Sleep(20 * time.Second)
		_, state, _ := g.Find(t.Context(), "id2")
		require.Equal(t, delivery.LetterResolved, state, "a lookup resolves the letter")
		require.Len(t, w.order(), 2)
	})
}

func TestWithoutQuorumNothingIsDispatched(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		w, g := newHarness(t), newMemoryLetters(3)
		g.claimErr = errors.New("no leader")
		r := replayer(t, w, g)
		all, err := r.Replay(t.Context(), operator, []string{"id1"}, false)
		require.NoError(t, err)
		require.Equal(t, emit.ReplayNotDelivered, all[0].State)
		require.Contains(t, all[0].Detail, "not sent")
		w.setLease(false)
		g.claimErr = nil
		all, err = r.Replay(t.Context(), operator, []string{"id1"}, false)
		require.NoError(t, err)
		require.Contains(t, all[0].Detail, "not sent")
		require.Empty(t, w.order())
	})
}

func TestAnOutcomeThatIsNotCommittedIsUnknown(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		w, g := newHarness(t), newMemoryLetters(1)
		g.proposeErr = emit.ErrStaleEpoch
		r := replayer(t, w, g)
		all, err := r.Replay(t.Context(), operator, []string{"id1"}, false)
		require.NoError(t, err)
		require.Equal(t, emit.ReplayUnknown, all[0].State)
		require.Empty(t, g.volume, "the record stays until the outcome is committed")
	})
}

func TestScheduledReplayStopsAtMaxRetriesAndSparesADestinationThatFails(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		w, g := newHarness(t), newMemoryLetters(40)
		g.letters[39].Poison = true
		w.deliver = result(emit.Result{Class: delivery.ClassPermanent, Status: 400})
		r := replayer(t, w, g)
		require.True(t, r.Prepare(t.Context()))
		ctx, cancel := context.WithCancel(t.Context())
		var run sync.WaitGroup
		run.Go(func() { r.Run(ctx) })
		time.Sleep(3 * time.Minute)
		synctest.Wait()
		require.Positive(t, g.stale)
		require.LessOrEqual(t, len(w.order()), 3*scanFailures, "a scan stops when its replays fail")
		seen := map[uint64]bool{}
		w.set(func() {
			for _, s := range w.sends {
				require.False(t, seen[s.seqs[0]], "the next scan continues after the failed letters")
				seen[s.seqs[0]] = true
			}
		})
		time.Sleep(24 * time.Hour)
		synctest.Wait()
		for _, l := range g.letters[:39] {
			require.Equal(t, g.maxRetries, l.Redeliveries, l.ID)
		}
		require.Len(t, w.order(), 39*int(g.maxRetries))
		time.Sleep(24 * time.Hour)
		require.Len(t, w.order(), 39*int(g.maxRetries), "at max_retries no further send, and poison has none at all")
		require.Equal(t, 40, g.open(), "the letters are still open")
		all, err := r.Replay(t.Context(), operator, []string{"id1"}, false)
		require.NoError(t, err)
		require.Equal(t, emit.ReplayNotDelivered, all[0].State, "a manual replay is still attempted")
		cancel()
		run.Wait()
	})
}

func TestScheduledReplayIsRampedAndRateLimited(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		w, g := newHarness(t), newMemoryLetters(1000)
		r := replayer(t, w, g)
		ctx, cancel := context.WithCancel(t.Context())
		var run sync.WaitGroup
		run.Go(func() { r.Run(ctx) })
		for g.open() > 0 {
			time.Sleep(time.Second)
		}
		cancel()
		run.Wait()
		require.Len(t, w.sends, 1000)
		require.GreaterOrEqual(t, w.sends[1].at-w.sends[0].at, time.Second/2)
		for i := 10; i < 1000; i++ {
			require.GreaterOrEqual(t, w.sends[i].at-w.sends[i-1].at, time.Second/20)
		}
	})
}

func TestScheduledReplayOnlyProbesWhileTheBreakerIsOpen(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		w, g := newHarness(t), newMemoryLetters(100)
		w.deliver = result(transient())
		r := replayer(t, w, g)
		for !r.deps.Target.Status().Open {
			tell(r.deps.Target, transient())
		}
		ctx, cancel := context.WithCancel(t.Context())
		var run sync.WaitGroup
		run.Go(func() { r.Run(ctx) })
		time.Sleep(20 * time.Minute)
		require.InDelta(t, 19, len(w.order()), 2, "one probe per scan")
		w.set(func() { w.deliver = result(emit.Result{OK: true}) })
		time.Sleep(5 * time.Minute)
		require.Zero(t, g.open(), "one success lets the others follow")
		cancel()
		run.Wait()
	})
}

// share marks every letter as part of a batch of several events.
func (g *memoryLetters) share() {
	for _, l := range g.letters {
		l.Shared = true
	}
}

// Events sent in one batch are replayed in one batch. Poison is replayed separately, so the rest needs no force.
func TestPoisonOfABatchDoesNotHoldUpTheRest(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		w, g := newHarness(t), newMemoryLetters(6)
		g.share()
		g.letters[1].Poison, g.letters[2].Poison = true, true // of c0 and c1
		r := replayer(t, w, g)
		all, err := r.Replay(t.Context(), operator, []string{"id1", "id2"}, false)
		require.NoError(t, err)
		require.Equal(t, []emit.ReplayState{emit.ReplayDelivered, emit.ReplayForbidden}, states(all))
		ctx, cancel := context.WithCancel(t.Context())
		var run sync.WaitGroup
		run.Go(func() { r.Run(ctx) })
		time.Sleep(5 * time.Minute)
		cancel()
		run.Wait()
		require.Equal(t, 2, g.open(), "the poison")
		require.Equal(t, 3, g.claims, "nothing is claimed in vain")
		for _, s := range w.sends {
			require.NotContains(t, s.seqs, uint64(2))
			require.NotContains(t, s.seqs, uint64(3))
		}
		forced, err := r.Replay(t.Context(), Claim{ID: [16]byte{2}, Force: true}, []string{"id2"}, false)
		require.NoError(t, err)
		require.Equal(t, []emit.ReplayState{emit.ReplayDelivered}, states(forced))
		require.Equal(t, []uint64{2}, w.sends[len(w.sends)-1].seqs)
	})
}

// A replay must know all members of a batch, because the destination would mistake a part for the whole.
func TestNothingOfABatchIsSentWhenTheRestIsNotKnown(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		w, g := newHarness(t), newMemoryLetters(2)
		g.share()
		g.readErr = errors.New("not applied yet")
		r := replayer(t, w, g)
		all, err := r.Replay(t.Context(), operator, []string{"id1"}, false)
		require.NoError(t, err)
		require.Equal(t, emit.ReplayNotDelivered, all[0].State)
		require.Contains(t, all[0].Detail, "not sent")
		ctx, cancel := context.WithCancel(t.Context())
		var run sync.WaitGroup
		run.Go(func() { r.Run(ctx) })
		time.Sleep(10 * time.Minute)
		cancel()
		run.Wait()
		require.Empty(t, w.order())
		require.Zero(t, g.claims)
	})
}

// Letters that were replayed one by one may have different counts. Their batch must not exceed any letter's limit of
// scheduled replays.
func TestBatchIsNotClaimedIfOneLetterHasNoReplaysLeft(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		w, g := newHarness(t), newMemoryLetters(4)
		g.share()
		g.letters[0].Redeliveries = g.maxRetries
		r := replayer(t, w, g)
		ctx, cancel := context.WithCancel(t.Context())
		var run sync.WaitGroup
		run.Go(func() { r.Run(ctx) })
		time.Sleep(time.Hour)
		cancel()
		run.Wait()
		require.Equal(t, []string{"c1"}, w.order())
		require.Equal(t, 1, g.claims)
		all, err := r.Replay(t.Context(), operator, []string{"id2"}, false)
		require.NoError(t, err)
		require.Equal(t, []emit.ReplayState{emit.ReplayDelivered}, states(all), "a manual replay still works")
		require.Zero(t, g.open())
	})
}

func TestABatchIsReplayedWhole(t *testing.T) { // P6
	synctest.Test(t, func(t *testing.T) {
		w, g := newHarness(t), newMemoryLetters(6)
		g.share()
		w.deliver = func(_ context.Context, c *emit.Batch) emit.Result { return emit.Result{OK: c.Several()} }
		r := replayer(t, w, g)
		all, err := r.Replay(t.Context(), operator, []string{"id3"}, false)
		require.NoError(t, err)
		require.Equal(t, []emit.ReplayState{emit.ReplayDelivered}, states(all))
		require.Equal(t, []uint64{3, 4}, w.sends[0].seqs)
		require.Equal(t, 4, g.open())
		g.letters[0].holder = [16]byte{9}
		all, err = r.Replay(t.Context(), Claim{ID: [16]byte{3}}, []string{"id2"}, false)
		require.NoError(t, err)
		require.Equal(t, emit.ReplayInProgress, all[0].State, "its sibling is in another replay")
		require.Equal(t, [16]byte{}, g.letters[1].holder, "the replay releases its own claim")
	})
}

func TestCloseCutsOffAndSaysUnknown(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		w, g := newHarness(t), newMemoryLetters(1)
		w.deliver = func(ctx context.Context, _ *emit.Batch) emit.Result {
			<-ctx.Done()
			return transient()
		}
		r := replayer(t, w, g)
		response := make(chan []emit.ReplayStatus)
		go func() {
			all, _ := r.Replay(t.Context(), operator, []string{"id1"}, false)
			response <- all
		}()
		synctest.Wait()
		go r.Close()
		require.Equal(t, []emit.ReplayState{emit.ReplayUnknown}, states(<-response))
		require.Zero(t, g.letters[0].Redeliveries, "a cut-off attempt costs nothing")
		synctest.Wait()
		all, err := r.Replay(t.Context(), operator, []string{"id1"}, false)
		require.NoError(t, err)
		require.NotEqual(t, emit.ReplayDelivered, all[0].State)
	})
}

func TestAResponseThatDoesNotAddUpIsRejected(t *testing.T) {
	_, err := emit.CountReplay([]string{"a", "b"}, []emit.ReplayStatus{{ID: "a", State: emit.ReplayDelivered}})
	require.Error(t, err)
	_, err = emit.CountReplay([]string{"a"}, []emit.ReplayStatus{{ID: "b", State: emit.ReplayDelivered}})
	require.Error(t, err)
	_, err = emit.CountReplay([]string{"a"}, []emit.ReplayStatus{{ID: "a", State: "fine"}})
	require.Error(t, err)
}

// A replay that is still queued when the emitter stops, for example for a pause, is not in flight.
func TestQueuedReplaysAreNotSentOnceTheEmitterStops(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		w, g := newHarness(t), newMemoryLetters(20)
		w.deliver = func(ctx context.Context, _ *emit.Batch) emit.Result {
			loop.Sleep(ctx, time.Second)
			return emit.Result{OK: true}
		}
		r := replayer(t, w, g, func(c *Config) { c.Grace = 10 * time.Second })
		var ids []string
		for _, l := range g.letters {
			ids = append(ids, l.ID)
		}
		time.AfterFunc(1500*time.Millisecond, r.Close)
		all, err := r.Replay(t.Context(), operator, ids, false)
		require.NoError(t, err)
		counts, err := emit.CountReplay(ids, all)
		require.NoError(t, err)
		require.Equal(t, emit.ReplayCounts{emit.ReplayDelivered: 8, emit.ReplayNotDelivered: 12}, counts)
		require.Len(t, w.order(), 8)
	})
}

func TestNothingIsReplayedWhileAnEmitterIsPaused(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		w, g := newHarness(t), newMemoryLetters(3)
		r := replayer(t, w, g, func(c *Config) { c.Order = spec.OrderTotal })
		r.deps.Paused = func() string {
			if len(w.order()) > 0 {
				return "archive"
			}
			return ""
		}
		all, err := r.Replay(t.Context(), operator, []string{"id3", "id1", "id2"}, false)
		require.NoError(t, err)
		counts, err := emit.CountReplay([]string{"id3", "id1", "id2"}, all)
		require.NoError(t, err)
		require.Len(t, w.order(), 1, "%v", all)
		require.Equal(t, emit.ReplayCounts{emit.ReplayDelivered: 1, emit.ReplayForbidden: 1, emit.ReplayNotDelivered: 1}, counts)
	})
}

func TestADryRunOnAnAtMostOnceChannelSaysForbidden(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		w, g := newHarness(t), newMemoryLetters(2)
		r := replayer(t, w, g, func(c *Config) { c.Semantics = spec.AtMostOnce })
		for _, dryRun := range []bool{true, false} {
			all, err := r.Replay(t.Context(), operator, []string{"id1"}, dryRun)
			require.NoError(t, err)
			require.Equal(t, []emit.ReplayState{emit.ReplayForbidden}, states(all))
			require.Contains(t, all[0].Detail, "at-most-once")
		}
		require.Empty(t, w.order())
	})
}
