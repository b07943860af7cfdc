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
	mu            sync.Mutex
	letters       []*storedLetter
	maxRetries    uint32
	claims        int
	staleReleases int // calls of ReleaseStale
	claimErr      error
	readErr       error
	unreadable    uint64 // Load fails for this sequence number
	proposeErr    error
	volume        []Result
}

type storedLetter struct {
	OpenLetter
	state    delivery.LetterState // open, resolved
	holder   [16]byte             // the id of the claim on it, or zero
	underWay bool                 // in this process
}

// newMemoryLetters returns the open letters "id1" to "idN". Each pair has one batch id, beginning with "c0", and letters
// that are four apart have the same key.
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

// letter returns the letter with this sequence number.
func (g *memoryLetters) letter(seq int) *storedLetter { return g.letters[seq-1] }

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
		out = append(out, emit.Delivery{
			Seq:      l.Seq,
			OrderKey: 1 + l.Seq%4,
			Position: event.Position{Index: l.Seq},
			Event:    event.Event{ID: "e" + l.ID},
		})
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
			l.holder = c.ID
			l.underWay = true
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
			l.holder = [16]byte{}
			l.underWay = false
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
	g.staleReleases++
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
			l.holder = [16]byte{}
			l.underWay = false
		}
	}
	return nil
}

// openCount counts the letters that are not resolved.
func (g *memoryLetters) openCount() (n int) {
	g.mu.Lock()
	defer g.mu.Unlock()
	for _, l := range g.letters {
		if l.state == delivery.LetterOpen {
			n++
		}
	}
	return n
}

// newTestReplayer returns a Replayer that sends the letters to the harness until the test ends.
func newTestReplayer(t *testing.T, w *harness, g *memoryLetters, change ...func(*Config)) *Replayer {
	t.Helper()
	cfg := Config{Config: config()}
	for _, c := range change {
		c(&cfg)
	}
	r, err := NewReplayer(t.Context(), cfg, Deps{
		Deps:    emit.Deps{Proposer: g, Lease: w, Target: w.target(cfg.Config), Control: w.control},
		Letters: g,
	})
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

// runSchedule runs scheduled replays in the background, until stop is called.
func runSchedule(t *testing.T, r *Replayer) (stop func()) {
	ctx, cancel := context.WithCancel(t.Context())
	var running sync.WaitGroup
	running.Go(func() { r.Run(ctx) })

	return func() {
		cancel()
		running.Wait()
	}
}

// fromStart is the cursor of a scan that begins at the first letter.
const fromStart = 0

var (
	operator    = Claim{ID: [16]byte{1}} // the claim of the test's own manual replays
	otherReplay = [16]byte{9}            // the id of someone else's claim
)

// A replay by id returns one status for each requested id, in the same order. It sends only dead letters that are open,
// unclaimed and not poison, and sends a repeated id once.
func TestEachIDHasAStatusAndOnlyValidOnesAreSentOnce(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		w := newHarness(t)
		store := newMemoryLetters(50)
		store.letter(11).Poison = true
		store.letter(12).state = delivery.LetterResolved
		store.letter(13).holder = otherReplay
		w.deliver = func(_ context.Context, c *emit.Batch) emit.Result {
			if c.First == 5 {
				return transientFailure()
			}
			return emit.Result{OK: true}
		}
		r := newTestReplayer(t, w, store)

		ids := []string{"id1", "id2", "id1", "nobody", "id5", "id11", "id12", "id13", "id2"}
		all, err := r.Replay(t.Context(), operator, ids, forReal)
		require.NoError(t, err)
		require.Equal(t, []emit.ReplayState{
			emit.ReplayDelivered,
			emit.ReplayDelivered,
			emit.ReplayDelivered, // id1 again
			emit.ReplayNotFound,
			emit.ReplayFailed,    // id5 fails
			emit.ReplayForbidden, // id11 is poison
			emit.ReplayResolved,
			emit.ReplayInProgress,
			emit.ReplayDelivered, // id2 again
		}, states(all))

		counts, err := emit.CountReplay(ids, all)
		require.NoError(t, err)
		require.Equal(t, 4, counts[emit.ReplayDelivered])
		require.ElementsMatch(t, []string{"c0", "c0", "c2"}, w.sentIDs(), "two letters of one batch, and one letter that fails")
		require.EqualValues(t, 1, store.letter(5).Redeliveries)

		// A request must have between 1 and 50 ids.
		_, err = r.Replay(t.Context(), operator, make([]string, 51), forReal)
		require.Error(t, err)
		_, err = r.Replay(t.Context(), operator, nil, forReal)
		require.Error(t, err)

		// Force sends the poison.
		forced, err := r.Replay(t.Context(), Claim{ID: [16]byte{2}, Force: true}, []string{"id11"}, forReal)
		require.NoError(t, err)
		require.Equal(t, []emit.ReplayState{emit.ReplayDelivered}, states(forced))

		n := len(w.sentIDs())
		dry, err := r.Replay(t.Context(), operator, []string{"id1", "id20"}, asDryRun)
		require.NoError(t, err)
		require.Equal(t, []emit.ReplayState{emit.ReplayResolved, emit.ReplayWould}, states(dry))
		require.Len(t, w.sentIDs(), n, "a dry run sends nothing")

		synctest.Wait()
		require.Len(t, store.volume, 4, "the volume learns of the attempts at 1, 2, 5 and 11")
		require.Equal(t, "503", store.volume[slices.IndexFunc(store.volume, func(x Result) bool { return !x.Closed })].Attempt.Reason)
	})
}

func TestTwoOperatorsAtOnceDeliverOnce(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		w := newHarness(t)
		store := newMemoryLetters(20)
		w.deliver = func(ctx context.Context, _ *emit.Batch) emit.Result {
			loop.Sleep(ctx, time.Second)
			return emit.Result{OK: true}
		}
		ids := store.ids()
		r := newTestReplayer(t, w, store)

		var all [2][]emit.ReplayStatus
		var group sync.WaitGroup
		for i := range all {
			group.Go(func() { all[i], _ = r.Replay(t.Context(), Claim{ID: [16]byte{byte(i + 1)}}, ids, forReal) })
		}
		group.Wait()

		require.Len(t, w.sentIDs(), 20, "each letter is sent once")
		for i := range ids {
			pair := []emit.ReplayState{all[0][i].State, all[1][i].State}
			require.Contains(t, pair, emit.ReplayDelivered)
			require.NotEqual(t, pair[0], pair[1])
		}
	})
}

// If the operator's request times out during an attempt, that letter's status is "unknown". The attempt goes on, and still
// resolves the letter.
func TestATimeoutIsUnknownAndTheReplayContinues(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		w := newHarness(t)
		store := newMemoryLetters(2)
		w.deliver = func(ctx context.Context, c *emit.Batch) emit.Result {
			if c.First == 2 {
				loop.Sleep(ctx, 10*time.Second)
			}
			return emit.Result{OK: true}
		}
		r := newTestReplayer(t, w, store)

		ctx, cancel := context.WithTimeout(t.Context(), time.Second)
		defer cancel()
		ids := []string{"id1", "id2"}
		all, err := r.Replay(ctx, operator, ids, forReal)
		require.NoError(t, err)
		require.Equal(t, []emit.ReplayState{emit.ReplayDelivered, emit.ReplayUnknown}, states(all))

		// The attempt outlives its request, so a second request finds it in progress.
		again, err := r.Replay(t.Context(), Claim{ID: [16]byte{2}}, ids[1:], forReal)
		require.NoError(t, err)
		require.Equal(t, []emit.ReplayState{emit.ReplayInProgress}, states(again))

		time.Sleep(20 * time.Second)
		_, state, _ := store.Find(t.Context(), "id2")
		require.Equal(t, delivery.LetterResolved, state)
		require.Len(t, w.sentIDs(), 2)
	})
}

// A replay must commit a claim on a dead letter before it sends it, so it sends nothing while the cluster has no leader.
func TestWithoutQuorumNothingIsDispatched(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		w := newHarness(t)
		store := newMemoryLetters(3)
		store.claimErr = errors.New("no leader")
		r := newTestReplayer(t, w, store)

		all, err := r.Replay(t.Context(), operator, []string{"id1"}, forReal)
		require.NoError(t, err)
		require.Equal(t, emit.ReplayNotSent, all[0].State)

		// Nothing is sent without the lease either, even if a claim would succeed.
		w.setLease(false)
		store.claimErr = nil
		all, err = r.Replay(t.Context(), operator, []string{"id1"}, forReal)
		require.NoError(t, err)
		require.Equal(t, emit.ReplayNotSent, all[0].State)
		require.Empty(t, w.sentIDs())
	})
}

func TestAnOutcomeThatIsNotCommittedIsUnknown(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		w := newHarness(t)
		store := newMemoryLetters(1)
		store.proposeErr = emit.ErrStaleEpoch
		r := newTestReplayer(t, w, store)

		all, err := r.Replay(t.Context(), operator, []string{"id1"}, forReal)
		require.NoError(t, err)
		require.Equal(t, emit.ReplayUnknown, all[0].State)
		require.Empty(t, store.volume, "the record stays until the outcome is committed")
	})
}

// The schedule scans the dead letters once a minute, and every replay fails here. Each scan stops after a few failures, each
// letter is replayed max_retries times in all, and poison is never sent.
func TestScheduledReplayStopsAtMaxRetriesAndSparesADestinationThatFails(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		w := newHarness(t)
		store := newMemoryLetters(40)
		store.letter(40).Poison = true
		w.deliver = alwaysRespond(emit.Result{Class: delivery.ClassPermanent, Status: 400})
		r := newTestReplayer(t, w, store)
		require.True(t, r.Prepare(t.Context()))

		stop := runSchedule(t, r)
		time.Sleep(3 * time.Minute)
		synctest.Wait()
		require.Positive(t, store.staleReleases)
		require.LessOrEqual(t, len(w.sentIDs()), 3*scanFailures, "a scan stops when its replays fail")
		seen := map[uint64]bool{}
		w.locked(func() {
			for _, s := range w.sends {
				require.False(t, seen[s.seqs[0]], "the next scan continues after the failed letters")
				seen[s.seqs[0]] = true
			}
		})

		time.Sleep(24 * time.Hour)
		synctest.Wait()
		for _, l := range store.letters[:39] {
			require.Equal(t, store.maxRetries, l.Redeliveries, l.ID)
		}
		require.Len(t, w.sentIDs(), 39*int(store.maxRetries))

		time.Sleep(24 * time.Hour)
		require.Len(t, w.sentIDs(), 39*int(store.maxRetries), "at max_retries no further send, and poison has none at all")
		require.Equal(t, 40, store.openCount(), "the letters are still open")

		all, err := r.Replay(t.Context(), operator, []string{"id1"}, forReal)
		require.NoError(t, err)
		require.Equal(t, emit.ReplayFailed, all[0].State, "a manual replay is still attempted")
		stop()
	})
}

func TestScheduledReplayIsRampedAndRateLimited(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		w := newHarness(t)
		store := newMemoryLetters(1000)
		r := newTestReplayer(t, w, store)

		stop := runSchedule(t, r)
		for store.openCount() > 0 {
			time.Sleep(time.Second)
		}
		stop()

		// The rate starts at two replays a second, and doubles up to 20.
		require.Len(t, w.sends, 1000)
		require.GreaterOrEqual(t, w.sends[1].at-w.sends[0].at, time.Second/2)
		for i := 10; i < 1000; i++ {
			require.GreaterOrEqual(t, w.sends[i].at-w.sends[i-1].at, time.Second/20)
		}
	})
}

func TestScheduledReplayOnlyProbesWhileTheBreakerIsOpen(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		w := newHarness(t)
		store := newMemoryLetters(100)
		w.deliver = alwaysRespond(transientFailure())
		r := newTestReplayer(t, w, store)
		w.openBreaker(r.deps.Target)

		stop := runSchedule(t, r)
		time.Sleep(20 * time.Minute)
		require.InDelta(t, 19, len(w.sentIDs()), 2, "one probe per scan")

		w.locked(func() { w.deliver = alwaysRespond(emit.Result{OK: true}) })
		time.Sleep(5 * time.Minute)
		require.Zero(t, store.openCount(), "one success lets the others follow")
		stop()
	})
}

// pairIntoBatches marks every letter as part of a batch of several events.
func (g *memoryLetters) pairIntoBatches() {
	for _, l := range g.letters {
		l.Shared = true
	}
}

// Dead letters from one batch are replayed together, except for poison (events judged undeliverable), which needs Force. The
// batches are 1-2, 3-4 and 5-6, and the letters 2 and 3 are poison.
func TestPoisonOfABatchDoesNotHoldUpTheRest(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		w := newHarness(t)
		store := newMemoryLetters(6)
		store.pairIntoBatches()
		store.letter(2).Poison = true
		store.letter(3).Poison = true // of c0 and c1
		r := newTestReplayer(t, w, store)

		all, err := r.Replay(t.Context(), operator, []string{"id1", "id2"}, forReal)
		require.NoError(t, err)
		require.Equal(t, []emit.ReplayState{emit.ReplayDelivered, emit.ReplayForbidden}, states(all))

		// The schedule sends letter 4 and the batch 5-6, with one claim each.
		stop := runSchedule(t, r)
		time.Sleep(5 * time.Minute)
		stop()
		require.Equal(t, 2, store.openCount(), "only the poison is left")
		require.Equal(t, 3, store.claims, "nothing is claimed in vain")
		for _, s := range w.sends {
			require.NotContains(t, s.seqs, uint64(2))
			require.NotContains(t, s.seqs, uint64(3))
		}

		forced, err := r.Replay(t.Context(), Claim{ID: [16]byte{2}, Force: true}, []string{"id2"}, forReal)
		require.NoError(t, err)
		require.Equal(t, []emit.ReplayState{emit.ReplayDelivered}, states(forced))
		require.Equal(t, []uint64{2}, w.sends[len(w.sends)-1].seqs)
	})
}

// A replay must know all members of a batch, because the destination would mistake a part for the whole.
func TestNothingOfABatchIsSentWhenTheRestIsNotKnown(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		w := newHarness(t)
		store := newMemoryLetters(2)
		store.pairIntoBatches()
		store.readErr = errors.New("not applied yet")
		r := newTestReplayer(t, w, store)

		all, err := r.Replay(t.Context(), operator, []string{"id1"}, forReal)
		require.NoError(t, err)
		require.Equal(t, emit.ReplayNotSent, all[0].State)

		// The schedule does not send it either.
		stop := runSchedule(t, r)
		time.Sleep(10 * time.Minute)
		stop()
		require.Empty(t, w.sentIDs())
		require.Zero(t, store.claims)
	})
}

// The schedule replays a batch whole, so it skips the batch 1-2, whose first letter has reached max_retries. It sends only
// the batch 3-4, whose id is c1.
func TestBatchIsNotClaimedIfOneLetterHasNoReplaysLeft(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		w := newHarness(t)
		store := newMemoryLetters(4)
		store.pairIntoBatches()
		store.letter(1).Redeliveries = store.maxRetries
		r := newTestReplayer(t, w, store)

		stop := runSchedule(t, r)
		time.Sleep(time.Hour)
		stop()

		require.Equal(t, []string{"c1"}, w.sentIDs())
		require.Equal(t, 1, store.claims)

		all, err := r.Replay(t.Context(), operator, []string{"id2"}, forReal)
		require.NoError(t, err)
		require.Equal(t, []emit.ReplayState{emit.ReplayDelivered}, states(all), "a manual replay still works")
		require.Zero(t, store.openCount())
	})
}

// Asking for one dead letter replays all those of its original batch, so that the destination sees the same batch again. The
// batches are 1-2, 3-4 and 5-6.
func TestABatchIsReplayedWhole(t *testing.T) { // P6
	synctest.Test(t, func(t *testing.T) {
		w := newHarness(t)
		store := newMemoryLetters(6)
		store.pairIntoBatches()
		w.deliver = func(_ context.Context, c *emit.Batch) emit.Result { return emit.Result{OK: c.Several()} }
		r := newTestReplayer(t, w, store)

		all, err := r.Replay(t.Context(), operator, []string{"id3"}, forReal)
		require.NoError(t, err)
		require.Equal(t, []emit.ReplayState{emit.ReplayDelivered}, states(all))
		require.Equal(t, []uint64{3, 4}, w.sends[0].seqs)
		require.Equal(t, 4, store.openCount())

		store.letter(1).holder = otherReplay
		all, err = r.Replay(t.Context(), Claim{ID: [16]byte{3}}, []string{"id2"}, forReal)
		require.NoError(t, err)
		require.Equal(t, emit.ReplayInProgress, all[0].State, "its sibling is in another replay")
		require.Equal(t, [16]byte{}, store.letter(2).holder, "the replay releases its own claim")
	})
}

// Close cancels an attempt that hangs. Its status is "unknown", because the destination may have received the event.
func TestCloseCutsOffAndSaysUnknown(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		w := newHarness(t)
		store := newMemoryLetters(1)
		w.deliver = func(ctx context.Context, _ *emit.Batch) emit.Result {
			<-ctx.Done()
			return transientFailure()
		}
		r := newTestReplayer(t, w, store)

		response := make(chan []emit.ReplayStatus)
		go func() {
			all, _ := r.Replay(t.Context(), operator, []string{"id1"}, forReal)
			response <- all
		}()
		synctest.Wait()

		go r.Close()
		require.Equal(t, []emit.ReplayState{emit.ReplayUnknown}, states(<-response))
		require.Zero(t, store.letter(1).Redeliveries, "a cut-off attempt costs nothing")

		synctest.Wait()
		all, err := r.Replay(t.Context(), operator, []string{"id1"}, forReal)
		require.NoError(t, err)
		require.NotEqual(t, emit.ReplayDelivered, all[0].State)
	})
}

// CountReplay requires exactly one valid status for each requested id.
func TestAResponseThatDoesNotAddUpIsRejected(t *testing.T) {
	_, err := emit.CountReplay([]string{"a", "b"}, []emit.ReplayStatus{{ID: "a", State: emit.ReplayDelivered}})
	require.Error(t, err, "a status is missing")

	_, err = emit.CountReplay([]string{"a"}, []emit.ReplayStatus{{ID: "b", State: emit.ReplayDelivered}})
	require.Error(t, err, "the status is for another id")

	_, err = emit.CountReplay([]string{"a"}, []emit.ReplayStatus{{ID: "a", State: "fine"}})
	require.Error(t, err, "the state is unknown")
}

// When the emitter stops, replays in flight may finish. Those that are still queued are reported as not delivered, although
// the grace period would leave time for them.
func TestQueuedReplaysAreNotSentOnceTheEmitterStops(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		w := newHarness(t)
		store := newMemoryLetters(20)
		w.deliver = func(ctx context.Context, _ *emit.Batch) emit.Result {
			loop.Sleep(ctx, time.Second)
			return emit.Result{OK: true}
		}
		r := newTestReplayer(t, w, store, func(c *Config) { c.Grace = 10 * time.Second })
		ids := store.ids()

		// Four replays run at a time, so the second four are in flight at the stop.
		time.AfterFunc(1500*time.Millisecond, r.Close)
		all, err := r.Replay(t.Context(), operator, ids, forReal)
		require.NoError(t, err)

		counts, err := emit.CountReplay(ids, all)
		require.NoError(t, err)
		require.Equal(t, emit.ReplayCounts{emit.ReplayDelivered: 8, emit.ReplayNotSent: 12}, counts)
		require.Len(t, w.sentIDs(), 8)
	})
}

func TestNothingIsReplayedWhileAnEmitterIsPaused(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		w := newHarness(t)
		store := newMemoryLetters(3)
		r := newTestReplayer(t, w, store, func(c *Config) { c.Order = spec.OrderTotal })

		// The pause begins after the first attempt. It forbids the second letter, and the third is ordered behind that one.
		r.deps.Paused = func() string {
			if len(w.sentIDs()) > 0 {
				return "archive is paused"
			}
			return ""
		}

		all, err := r.Replay(t.Context(), operator, []string{"id3", "id1", "id2"}, forReal)
		require.NoError(t, err)
		counts, err := emit.CountReplay([]string{"id3", "id1", "id2"}, all)
		require.NoError(t, err)
		require.Len(t, w.sentIDs(), 1, "%v", all)
		require.Equal(t, emit.ReplayCounts{emit.ReplayDelivered: 1, emit.ReplayForbidden: 1, emit.ReplayNotSent: 1}, counts)
	})
}

func TestADryRunOnAnAtMostOnceChannelSaysForbidden(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		w := newHarness(t)
		store := newMemoryLetters(2)
		r := newTestReplayer(t, w, store, func(c *Config) { c.Semantics = spec.AtMostOnce })

		for _, dryRun := range []bool{true, false} {
			all, err := r.Replay(t.Context(), operator, []string{"id1"}, dryRun)
			require.NoError(t, err)
			require.Equal(t, []emit.ReplayState{emit.ReplayForbidden}, states(all))
			require.Contains(t, all[0].Detail, "at-most-once")
		}
		require.Empty(t, w.sentIDs())
	})
}
