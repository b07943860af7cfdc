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
	"penstock/internal/delivery"
	"penstock/internal/spec"
)

// orderedReplay has 20 dead letters with four keys. Its destination is slower for older events.
type orderedReplay struct {
	*Replayer
	ids []string

	mu      sync.Mutex
	arrived map[uint64][]uint64 // sequence numbers by lane
}

// withOrders runs test under order key and under order total. The ids are listed newest first.
func withOrders(t *testing.T, fails func(seq uint64, elapsed time.Duration) bool, test func(*testing.T, *orderedReplay)) {
	for order, lanes := range map[spec.Order]uint64{spec.OrderKey: 4, spec.OrderTotal: 1} {
		synctest.Test(t, func(t *testing.T) {
			w := newHarness(t)
			g := newMemoryLetters(20)
			start := time.Now()
			o := &orderedReplay{arrived: map[uint64][]uint64{}}
			for _, l := range slices.Backward(g.letters) {
				o.ids = append(o.ids, l.ID)
			}

			w.deliver = func(_ context.Context, c *emit.Batch) emit.Result {
				time.Sleep(time.Duration(21-c.First) * 100 * time.Millisecond)
				if fails(c.First, time.Since(start)) {
					return transientFailure()
				}
				o.mu.Lock()
				defer o.mu.Unlock()
				o.arrived[c.First%lanes] = append(o.arrived[c.First%lanes], c.First)
				return emit.Result{OK: true}
			}

			o.Replayer = newTestReplayer(t, w, g, func(c *Config) { c.Order = order })
			test(t, o)
		})
	}
}

// requireInOrder requires that want letters have arrived, and that those of each lane came in order.
func (o *orderedReplay) requireInOrder(t *testing.T, want int) {
	t.Helper()
	o.mu.Lock()
	defer o.mu.Unlock()
	total := 0
	for _, seqs := range o.arrived {
		require.IsIncreasing(t, seqs)
		total += len(seqs)
	}
	require.Equal(t, want, total)
}

func (o *orderedReplay) runFor(d time.Duration) {
	ctx, cancel := context.WithTimeout(context.Background(), d)
	defer cancel()
	o.Run(ctx)
}

// An operator lists 20 dead letters newest first, and letter 12 fails. They are sent oldest first, and those that must
// follow letter 12 are not sent.
func TestAManualReplayKeepsTheOrderAndStopsALaneAtAFailure(t *testing.T) {
	withOrders(t, func(seq uint64, _ time.Duration) bool { return seq == 12 }, func(t *testing.T, o *orderedReplay) {
		all, err := o.Replay(t.Context(), operator, o.ids, forReal)
		require.NoError(t, err)

		// Letter 12 holds back 16 and 20 under order key, and all later ones under order total. The first status is that of 20.
		o.requireInOrder(t, map[spec.Order]int{spec.OrderKey: 17, spec.OrderTotal: 11}[o.cfg.Order])
		require.Equal(t, emit.ReplayNotSent, all[0].State)
		require.Contains(t, all[0].Detail, "id12")
	})
}

// The destination is down for the first three minutes. Scheduled replays must then deliver all 20 dead letters in order.
func TestScheduledReplaysKeepTheOrderAfterAnOutage(t *testing.T) {
	withOrders(t, func(_ uint64, d time.Duration) bool { return d < 3*time.Minute }, func(t *testing.T, o *orderedReplay) {
		o.runFor(time.Hour)
		o.requireInOrder(t, 20)
	})
}

// Dead letter 1 always fails, and holds back those that are ordered behind it. Once it has used up its scheduled replays,
// all the other 19 arrive.
func TestALetterWithoutRetriesLeftFreesItsLane(t *testing.T) {
	withOrders(t, func(seq uint64, _ time.Duration) bool { return seq == 1 }, func(t *testing.T, o *orderedReplay) {
		for range 10 {
			reportResponse(o.deps.Target, emit.Result{OK: true}) // the destination accepts new events
			o.scan(t.Context(), fromStart)
		}
		o.requireInOrder(t, 19)
	})
}

// Two scheduled and two manual replays work on the same 20 dead letters at once. Each letter must arrive once, and in order.
func TestConcurrentReplaysDoNotOvertakeEachOther(t *testing.T) {
	withOrders(t, func(uint64, time.Duration) bool { return false }, func(t *testing.T, o *orderedReplay) {
		var all sync.WaitGroup
		for i := range byte(2) {
			all.Go(func() { o.scan(t.Context(), fromStart) })
			synctest.Wait()
			all.Go(func() { _, _ = o.Replay(t.Context(), Claim{ID: [16]byte{i + 1}}, o.ids, forReal) })
			synctest.Wait()
		}
		all.Wait()
		o.requireInOrder(t, 20)
	})
}

// openAfterScan scans once, applies meanwhile to the letters seqs after a second, and returns the letters that are still open.
func openAfterScan(t *testing.T, g *memoryLetters, meanwhile func(*storedLetter), seqs ...int) (open []uint64) {
	r := newTestReplayer(t, newHarness(t), g, func(c *Config) { c.Order = spec.OrderKey })
	time.AfterFunc(time.Second, func() { g.change(meanwhile, seqs...) })
	r.scan(t.Context(), fromStart)
	for _, l := range g.letters {
		if l.state == delivery.LetterOpen {
			open = append(open, l.Seq)
		}
	}
	return open
}

// A scheduled replay (a scan) skips a dead letter that a manual replay holds. It must then skip the later letters of that
// key too, because the manual replay may fail.
func TestAScanDoesNotOvertakeALetterWhoseManualReplayFails(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		store := newMemoryLetters(12)
		store.letter(1).holder = operator.ID

		// The manual replay releases letter 1 after the scan has passed it. Letters 5 and 9 have the same key.
		release := func(l *storedLetter) { l.holder = [16]byte{} }
		require.Equal(t, []uint64{1, 5, 9}, openAfterScan(t, store, release, 1))
	})
}

// A scheduled replay (a scan) leaves alone the dead letters that appear while it runs. Otherwise it could send a later one
// of a key after missing an earlier one.
func TestAScanDoesNotOvertakeALetterThatDiesBehindIt(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		const early, late = 2, scanPage + 6 // of one key
		store := newMemoryLetters(late)
		store.change(func(l *storedLetter) { l.state = delivery.LetterNotFound }, early, late)

		// Both become dead letters during the scan, which has passed the early one but will find the late one on its next page.
		die := func(l *storedLetter) {
			l.state = delivery.LetterOpen
			l.Stamp = store.Stamp()
		}
		require.Equal(t, []uint64{early, late}, openAfterScan(t, store, die, early, late))
	})
}

// A scheduled replay (a scan) is waiting for the emitter's rate limit before it sends letter 2. An operator's replay of that
// letter goes out at once.
func TestAReplayByIDDoesNotWaitBehindAScanThatWaitsForTheRate(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		w := newHarness(t)
		store := newMemoryLetters(3)
		r := newTestReplayer(t, w, store, func(c *Config) {
			c.Order = spec.OrderTotal
			require.NoError(t, c.Emitter.Rate.UnmarshalJSON([]byte(`"2/m"`)))
		})

		var scan sync.WaitGroup
		scan.Go(func() { r.scan(t.Context(), fromStart) })
		time.Sleep(5 * time.Second)
		require.Equal(t, 2, store.openCount(), "the scan waits with the second letter")

		all, err := r.Replay(t.Context(), operator, []string{"id2"}, forReal)
		require.NoError(t, err)
		require.Equal(t, []emit.ReplayState{emit.ReplayDelivered}, states(all))
		require.Equal(t, 5*time.Second, time.Since(w.began))

		time.Sleep(2 * time.Minute)
		scan.Wait()
		require.Len(t, w.sentIDs(), 3, "the scan goes on behind the resolved letter, and sends nothing twice")
	})
}

// Dead letter 1 cannot be read, so its key is unknown. In an ordered channel, neither a manual nor a scheduled replay may
// then send letter 5.
func TestNoReplayOvertakesALetterThatCannotBeRead(t *testing.T) {
	for order, sent := range map[spec.Order]int{spec.OrderNone: 1, spec.OrderKey: 0, spec.OrderTotal: 0} {
		for _, byID := range []bool{true, false} {
			synctest.Test(t, func(t *testing.T) {
				w := newHarness(t)
				store := newMemoryLetters(5) // letters 1 and 5 have one key
				store.unreadable = 1
				store.change(func(l *storedLetter) { l.state = delivery.LetterResolved }, 2, 3, 4)

				if r := newTestReplayer(t, w, store, func(c *Config) { c.Order = order }); byID {
					_, err := r.Replay(t.Context(), operator, []string{"id5", "id1"}, forReal)
					require.NoError(t, err)
				} else {
					r.scan(t.Context(), fromStart)
				}

				require.Len(t, w.sentIDs(), sent, "order %s, by id %t", order, byID)
			})
		}
	}
}

// A scheduled replay (a scan) skips a dead letter whose key is rate-limited. An operator's replay ignores that limit, and
// must go out even if it was queued behind the scan.
func TestAReplayByIDIsSentAlthoughTheScanBeforeItMeetsAThrottledKey(t *testing.T) {
	withThrottledKey(t, func(t *testing.T, emitter *harness, stop func() error) {
		defer stopCleanly(t, stop)
		w := newHarness(t)
		store := newMemoryLetters(4) // letter 4 has the key 1
		store.change(func(l *storedLetter) { l.state = delivery.LetterResolved }, 1, 2, 3)
		w.control = emitter.control
		r := newTestReplayer(t, w, store, func(c *Config) { c.Order = spec.OrderKey })

		// The scan holds its turn for a second before it learns that the key is throttled.
		r.deps.Paused = func() string {
			time.Sleep(time.Second)
			return ""
		}
		go r.scan(t.Context(), fromStart)
		synctest.Wait()

		all, err := r.Replay(t.Context(), operator, []string{"id4"}, forReal)
		require.NoError(t, err)
		require.Equal(t, []emit.ReplayState{emit.ReplayDelivered}, states(all))
		require.Zero(t, store.openCount())
	})
}

func TestTheScheduleRetriesALetterBeforeOneThatCannotBeRead(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		w := newHarness(t)
		store := newMemoryLetters(3)
		store.unreadable = 3
		down := true
		w.deliver = func(_ context.Context, b *emit.Batch) emit.Result {
			if b.First == 1 && down {
				return transientFailure()
			}
			return emit.Result{OK: true}
		}
		r := newTestReplayer(t, w, store, func(c *Config) { c.Order = spec.OrderKey })

		// Letter 1 fails in the first scan, which then stops at letter 3. Later scans must come back to it.
		after := r.scan(t.Context(), fromStart)
		down = false
		for range 20 {
			after = r.scan(t.Context(), after)
		}

		require.Equal(t, 1, store.openCount(), "only the unreadable one")
	})
}

func TestAReplayByIDDoesNotOvertakeAnIDThatAnotherReplayHas(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		w := newHarness(t)
		store := newMemoryLetters(2)
		store.change(func(l *storedLetter) {
			l.holder = otherReplay
			l.underWay = true
		}, 1) // such as a replay with --to
		r := newTestReplayer(t, w, store, func(c *Config) { c.Order = spec.OrderTotal })

		all, err := r.Replay(t.Context(), operator, []string{"id1", "id2"}, forReal)
		require.NoError(t, err)
		require.Equal(t, []emit.ReplayState{emit.ReplayInProgress, emit.ReplayNotSent}, states(all))
		require.Empty(t, w.sentIDs())
	})
}

// A replayed batch takes a turn in the queue (the lane) of each of its keys. It waits for the earlier turns in all of them,
// and gets ErrBehind if any of those was not delivered.
func TestAReplayWaitsForEachOfItsLanesAndIsBlockedByAny(t *testing.T) {
	for _, failed := range []int{0, 1} {
		synctest.Test(t, func(t *testing.T) {
			cfg := config()
			cfg.Order = spec.OrderKey
			first, second := ForJob(t.Context(), cfg, emit.Deps{}, nil), ForJob(t.Context(), cfg, emit.Deps{}, nil)
			second.order = first.order
			queueBatchWithKeys := func(p *Replay, keys ...uint64) *Turn {
				b := new(emit.Batch)
				for _, k := range keys {
					b.Deliveries = append(b.Deliveries, emit.Delivery{OrderKey: k})
				}
				return p.Queue(b)
			}

			// A batch of the second replay has two keys, and waits behind one batch of the first replay for each.
			earlier := []*Turn{queueBatchWithKeys(first, 1), queueBatchWithKeys(first, 2)}
			both := queueBatchWithKeys(second, 1, 2)
			waited := make(chan error, 1)
			go func() { waited <- both.wait(t.Context()) }()

			// It waits for both to end, and is then blocked whichever of them has failed.
			earlier[failed].End("a failure")
			synctest.Wait()
			require.Empty(t, waited)
			earlier[1-failed].End("")
			require.ErrorIs(t, <-waited, ErrBehind)

			require.Equal(t, []*Turn{both}, queueBatchWithKeys(first, 1).behind, "the end of an older turn does not free the lane")

			// Since it was not delivered, it blocks both of its keys.
			both.End("it")
			require.NotEmpty(t, second.blockerOf([]uint64{3, 2, 4}))
		})
	}
}

// A replayed batch holds back the later batches of its keys if any of its dead letters remains unresolved. The table says
// which results have that effect.
func TestOnlyALetterThatStaysOpenBlocksItsLaneInAReplay(t *testing.T) {
	for state, blocks := range map[emit.ReplayState]bool{
		emit.ReplayDelivered:  false,
		emit.ReplayResolved:   false,
		emit.ReplayFiltered:   false,
		emit.ReplayFailed:     true,
		emit.ReplayNotSent:    true,
		emit.ReplayInProgress: true,
		emit.ReplayForbidden:  true,
		emit.ReplayUnknown:    true,
	} {
		group := letterGroup{report: func(emit.ReplayStatus) {}}

		// The state is that of one letter in a batch whose other letters were delivered.
		for _, s := range []emit.ReplayState{emit.ReplayDelivered, state, emit.ReplayDelivered} {
			group.respond(emit.ReplayStatus{State: s})
		}
		require.Equal(t, blocks, group.undelivered != "", state)
	}
}
