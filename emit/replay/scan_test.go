package replay

import (
	"context"
	"log/slog"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"penstock/emit"
	"penstock/emit/sink"
	"penstock/emit/target"
	"penstock/internal/delivery"
	"penstock/internal/spec"
)

// rejectByPattern rejects the events whose place in the pattern has an x.
func rejectByPattern(pattern string) func(context.Context, *emit.Batch) emit.Result {
	return func(_ context.Context, b *emit.Batch) emit.Result {
		return emit.Result{OK: pattern[b.First-1] != 'x', Class: delivery.ClassPermanent}
	}
}

func (w *harness) sentSeqs() (seqs []uint64) {
	w.locked(func() {
		for _, s := range w.sends {
			seqs = append(seqs, s.seqs...)
		}
	})
	return seqs
}

// A scan is one pass of the scheduled replay over the dead letters, which starts at a cursor and wraps around. It stops
// early after three failures in a row, or once more than half of at least ten have failed. Under order key, letters that are
// four apart share a key (a lane).
func TestAScanVisitsEachLetterOnceAndTellsWhereTheNextResumes(t *testing.T) {
	for name, c := range map[string]struct {
		order         spec.Order
		letters       string   // an x for each letter that fails, and a dot for each that succeeds
		after, resume uint64   // the cursor before and after the scan
		want          []uint64 // the letters that are sent
	}{
		"from the start":             {order: spec.OrderNone, letters: "x.x.", want: []uint64{1, 2, 3, 4}},
		"around the end":             {order: spec.OrderNone, letters: "x.x.", after: 2, want: []uint64{3, 4, 1, 2}},
		"from beyond the end":        {order: spec.OrderNone, letters: "x.", after: 9, want: []uint64{1, 2}},
		"three failures in a row":    {order: spec.OrderNone, letters: "xx.xxx.", resume: 6, want: []uint64{1, 2, 3, 4, 5, 6}},
		"half of ten fail":           {order: spec.OrderNone, letters: "x.x.x.x.x..", want: []uint64{1, 2, 3, 4, 5, 6, 7, 8, 9, 10, 11}},
		"more than half of ten":      {order: spec.OrderNone, letters: "xx.xx.xx...", resume: 10, want: []uint64{1, 2, 3, 4, 5, 6, 7, 8, 9, 10}},
		"one lane":                   {order: spec.OrderTotal, letters: "..x.", after: 2, want: []uint64{1, 2, 3}},
		"passed letters hold a lane": {order: spec.OrderKey, letters: "........", after: 2, want: []uint64{3, 4, 7, 8, 1, 2}},
		"a failure holds its lane":   {order: spec.OrderKey, letters: "x.....", want: []uint64{1, 2, 3, 4, 6}},
	} {
		synctest.Test(t, func(t *testing.T) {
			w := newHarness(t)
			w.deliver = rejectByPattern(c.letters)
			r := newTestReplayer(t, w, newMemoryLetters(len(c.letters)), func(cfg *Config) { cfg.Order = c.order })

			require.Equal(t, c.resume, r.scan(t.Context(), c.after), name)
			require.Equal(t, c.want, w.sentSeqs(), name)
		})
	}
}

// A scan (one pass of the scheduled replay) pauses between dead letters. It logs each replay and a final summary, but
// nothing if it had nothing to send.
func TestAScanSlowsDownAfterAFailureAndLogsOnlyIfItHasTriedALetter(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		w := newHarness(t)
		store := newMemoryLetters(5)
		log := new(strings.Builder)
		w.deliver = rejectByPattern("..x..")
		store.maxRetries = 1
		r := newTestReplayer(t, w, store)
		r.log = slog.New(slog.NewTextHandler(log, nil))

		// The second scan finds nothing, because the failed letter has used up its only replay.
		r.scan(t.Context(), fromStart)
		r.scan(t.Context(), fromStart)

		// Each success halves the pause, and a failure resets it to a second.
		require.Equal(t, inMillis(500, 250, 1000, 500), gaps(w.sendTimes()))
		require.Regexp(t, `ended" tried=5 delivered=4\n$`, log.String())
		require.Equal(t, 5, strings.Count(log.String(), "dead letter replayed"))
	})
}

// A scheduled replay (a scan) sends three dead letters of one batch in a single attempt. The failure counts, although
// nothing shows that the destination is up.
func TestAScanTriesABatchOnceAndCountsItsFailure(t *testing.T) {
	down := sink.Failure{Class: delivery.ClassTransient}
	withBatchOfThreeLetters(t, nil, func(t *testing.T, w *harness, store *faultyLetters, r *Replayer) {
		w.deliver = alwaysRespond(emit.Result{Class: down.Class, Failures: map[uint64]sink.Failure{1: down, 2: down, 3: down}})

		r.scan(t.Context(), fromStart)
		require.Equal(t, []uint64{1, 2, 3}, w.sentSeqs())
		require.Len(t, store.outcomes, 1)
		require.Equal(t, delivery.ReplayFailed, store.outcomes[0].Kind)
		require.Zero(t, store.claimedCount())
	})
}

// A scheduled replay (a scan) waits for the emitter's rate limit only if that takes less than the time between scans, and
// never for an open circuit breaker. Otherwise it ends, and returns where the next scan should resume.
func TestAScanWaitsForTheThrottleOnlyWithinItsIntervalAndNotForABreaker(t *testing.T) {
	// The scan interval is a minute.
	for _, c := range []struct {
		rate         string
		breakerOpen  bool
		sent, resume int
	}{
		{rate: "2/m", sent: 3, resume: 0},
		{rate: "1/h", sent: 1, resume: 1},
		{rate: "2/m", breakerOpen: true, sent: 0, resume: 0},
	} {
		synctest.Test(t, func(t *testing.T) {
			w := newHarness(t)
			store := newMemoryLetters(3)
			r := newTestReplayer(t, w, store, func(cfg *Config) { cfg.Config = configWithRate(t, c.rate) })
			if c.breakerOpen {
				w.openBreaker(r.deps.Target)
			}

			require.EqualValues(t, c.resume, r.scan(t.Context(), fromStart), "%+v", c)
			require.Len(t, w.sends, c.sent, "%+v", c)
			require.Equal(t, c.sent, store.claims, "%+v", c)
		})
	}
}

// A scheduled replay (a scan) stops when the node loses its lease. It returns the last letter that it has sent, so that the
// next scan resumes there.
func TestAScanEndsWithItsLeaseAndKeepsItsPlace(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		w := newHarness(t)

		// The letters would be sent at 0, 500 and 750 ms.
		time.AfterFunc(600*time.Millisecond, func() { w.setLease(false) })

		cursor := newTestReplayer(t, w, newMemoryLetters(5)).scan(t.Context(), fromStart)

		require.EqualValues(t, 2, cursor)
	})
}

// A dead letter is still claimed by a replay that no longer runs. Each scheduled scan first releases such claims, so the
// letter is delivered.
func TestEachScanReleasesStaleClaimsAndNoneRunsAtTheStartOrWithoutTheLease(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		w := newHarness(t)
		store := newMemoryLetters(1)
		store.letter(1).holder = otherReplay

		// Scans run once a minute, so three of them fit in before the lease ends.
		ctx, cancel := context.WithTimeout(t.Context(), 10*time.Minute)
		defer cancel()
		time.AfterFunc(3*time.Minute, func() { w.setLease(false) })
		newTestReplayer(t, w, store).Run(ctx)

		require.Equal(t, 3, store.staleReleases)
		require.Zero(t, store.openCount())
		require.Positive(t, w.sends[0].at, "emitters that start together do not scan together")
	})
}

// A scheduled replay of dead letters (a scan) normally stops after three failures in a row. While the destination is
// recovering from an outage, the scan stops at its first failure.
func TestAScanGoesOnAtAnUnhealthyDestinationUntilItsFirstFailure(t *testing.T) {
	const none = 0
	for _, c := range []struct {
		failingLetter uint64
		wantSent      []uint64
	}{
		{failingLetter: 1, wantSent: []uint64{1}},
		{failingLetter: 2, wantSent: []uint64{1, 2}},
		{failingLetter: none, wantSent: []uint64{1, 2, 3}},
	} {
		synctest.Test(t, func(t *testing.T) {
			w := newHarness(t)
			store := newMemoryLetters(3)
			w.deliver = func(_ context.Context, b *emit.Batch) emit.Result { return emit.Result{OK: b.First != c.failingLetter} }
			r := newTestReplayer(t, w, store)

			// Simulate an outage by failing requests until the circuit breaker opens.
			for n := 0; !r.deps.Target.Status().Open; n++ {
				require.Less(t, n, 1000, "the breaker stays closed")
				permit, _ := r.deps.Target.Admit(time.Now(), target.Request{Kind: target.Only})
				permit.End(time.Now(), target.Sent{Result: transientFailure(), Fate: target.Responded})
			}

			// Wait until the breaker allows a probe. One success is not enough to make the destination healthy again.
			time.Sleep(time.Minute)

			// Also check a boundary: a scan skips letters created after it began, but must send one created at that instant.
			store.letter(1).Stamp = store.Stamp()

			r.scan(t.Context(), fromStart)
			require.Equal(t, c.wantSent, w.sentSeqs())
		})
	}
}

// Once a scheduled replay (a scan) has skipped a dead letter because its key was rate-limited, it must skip the rest of that
// key to keep the order.
func TestAScanThatHasPassedAThrottledLetterSendsNoLaterOneOfItsKeyWhenTheRateLimitEnds(t *testing.T) {
	withThrottledKey(t, func(t *testing.T, emitter *harness, stop func() error) {
		w := newHarness(t)
		w.control = emitter.control
		w.deliver = acceptAfter(12 * time.Second)

		// Letters 4 and 8 have the throttled key. The scan reaches 4 during the limit of 49 s, and 8 after it.
		newTestReplayer(t, w, newMemoryLetters(9), func(c *Config) { c.Order = spec.OrderKey }).scan(t.Context(), fromStart)
		require.Equal(t, []uint64{1, 2, 3, 5, 6, 7, 9}, w.sentSeqs())
		stopCleanly(t, stop)
	})
}

// A scheduled replay (a scan) skips the dead letters of a key that the destination has rate-limited. A scan after the limit
// sends them.
func TestAScheduledReplayWaitsForAHeldKey(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		w := newHarness(t)
		store := newMemoryLetters(8) // letters 4 and 8 have the key 1
		w.control = emit.NewControl()
		w.deliver = func(context.Context, *emit.Batch) emit.Result {
			if time.Since(w.began) == 0 {
				return emit.Result{Status: 429, Class: delivery.ClassRateLimited, RetryAfter: 40 * time.Second}
			}
			return emit.Result{OK: true}
		}

		// The emitter's own attempt gets key 1 throttled for 40 seconds.
		w.addEventWithKey(1)
		defer stopCleanly(t, w.start(config()))
		time.Sleep(time.Second)

		r := newTestReplayer(t, w, store)
		r.scan(t.Context(), fromStart)
		require.Equal(t, 2, store.openCount())

		time.Sleep(time.Minute)
		r.scan(t.Context(), fromStart)
		require.Zero(t, store.openCount())
	})
}

// The breaker opens early in the outage, so most of these replays are probes.
func TestScheduledReplaysEndAtMaxRetriesEvenInAnOutage(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		w := newHarness(t)
		w.deliver = alwaysRespond(transientFailure())
		r := newTestReplayer(t, w, newMemoryLetters(8), func(c *Config) { c.Order = spec.OrderKey })

		ctx, cancel := context.WithTimeout(t.Context(), 4*time.Hour)
		defer cancel()
		r.Run(ctx)

		require.True(t, r.deps.Target.Status().Open)
		require.Len(t, w.sentSeqs(), 8*r.cfg.Emitter.DeadLetter.MaxRetries)
	})
}

// A scheduled replay (a scan) sends a batch whole, so it does not even claim the batch if one of its dead letters is not
// eligible.
func TestAScanLeavesABatchAloneIfAnyOfItsLettersIsNotDue(t *testing.T) {
	for name, edit := range map[string]func(*storedLetter){
		"without replays left": func(l *storedLetter) { l.Redeliveries = 5 },
		"claimed":              func(l *storedLetter) { l.Claimed = true },
		"newer than the scan":  func(l *storedLetter) { l.Stamp = time.Now().UnixNano() + 1 },
	} {
		for seq := 1; seq <= 3; seq++ {
			withBatchOfThreeLetters(t, nil, func(t *testing.T, _ *harness, store *faultyLetters, r *Replayer) {
				store.change(edit, seq)

				r.scan(t.Context(), fromStart)
				require.Zero(t, store.claims, "letter %d is %s", seq, name)
			})
		}
	}
}

// The destination accepts letter 2 of a batch, and rate-limits 1 and 3. Such a failure is not held against the letters, but
// the one success must still be recorded.
func TestAScheduledReplayCommitsWhatArrivedAlsoDuringAnOutage(t *testing.T) {
	withBatchOfThreeLetters(t, nil, func(t *testing.T, w *harness, store *faultyLetters, r *Replayer) {
		busy := sink.Failure{Class: delivery.ClassRateLimited}
		w.deliver = alwaysRespond(emit.Result{Class: busy.Class, Status: 429, Failures: map[uint64]sink.Failure{1: busy, 3: busy}})

		r.scan(t.Context(), fromStart)
		require.Equal(t, 2, store.openCount())
		require.False(t, store.volume[0].Closed)
		require.True(t, store.volume[1].Closed)
		require.False(t, store.volume[2].Closed)
	})
}

// An operator may replay the rejected event later, under the batch's id. A webhook's receiver would drop that request if the
// scan had used the id already, whereas a plugin is told that it has only a part of the batch.
func TestAScanRenamesThePartOfABatchUnlessItGoesToAPlugin(t *testing.T) {
	for kind, keepsID := range map[string]bool{spec.KindWebhook: false, spec.KindPlugin: true} {
		for _, rejected := range []bool{true, false} {
			synctest.Test(t, func(t *testing.T) {
				w := newHarness(t)
				var sentAs string
				w.deliver = func(_ context.Context, b *emit.Batch) emit.Result {
					sentAs = b.ID
					return emit.Result{OK: true}
				}

				letters := newMemoryLetters(3)
				letters.change(func(l *storedLetter) { l.Shared, l.BatchID = true, "whole" }, 1, 2, 3)
				letters.change(func(l *storedLetter) { l.Rejected = rejected }, 1)
				replayer := newTestReplayer(t, w, letters)
				replayer.cfg.Emitter.Kind = kind

				replayer.scan(t.Context(), fromStart)

				require.NotEmpty(t, sentAs)
				require.Equal(t, keepsID || !rejected, sentAs == "whole", "%s, rejected: %v", kind, rejected)
			})
		}
	}
}

// Only an operator may resend an event that the destination has permanently rejected. A scheduled replay (a scan) sends the
// rest of its batch without it.
func TestAScanLeavesTheRejectedEventsOutOfABatch(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		w := newHarness(t)
		letters := newMemoryLetters(2)
		letters.change(func(l *storedLetter) { l.Shared = true }, 1, 2)
		letters.change(func(l *storedLetter) { l.Rejected = true }, 1)

		newTestReplayer(t, w, letters).scan(t.Context(), fromStart)

		require.Equal(t, []uint64{2}, w.sentSeqs())
	})
}
