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

// rejectMarked rejects the events whose place in the pattern has an x.
func rejectMarked(pattern string) func(context.Context, *emit.Batch) emit.Result {
	return func(_ context.Context, b *emit.Batch) emit.Result {
		return emit.Result{OK: pattern[b.First-1] != 'x', Class: delivery.ClassPermanent}
	}
}

func (w *harness) sentSeqs() (seqs []uint64) {
	w.set(func() {
		for _, s := range w.sends {
			seqs = append(seqs, s.seqs...)
		}
	})
	return seqs
}

func TestAScanVisitsEachLetterOnceAndTellsWhereTheNextResumes(t *testing.T) {
	for name, c := range map[string]struct {
		order         spec.Order
		letters       string
		after, resume uint64
		want          []uint64
	}{
		"from the start":             {spec.OrderNone, "x.x.", 0, 0, []uint64{1, 2, 3, 4}},
		"around the end":             {spec.OrderNone, "x.x.", 2, 0, []uint64{3, 4, 1, 2}},
		"from beyond the end":        {spec.OrderNone, "x.", 9, 0, []uint64{1, 2}},
		"three failures in a row":    {spec.OrderNone, "xx.xxx.", 0, 6, []uint64{1, 2, 3, 4, 5, 6}},
		"half of ten fail":           {spec.OrderNone, "x.x.x.x.x..", 0, 0, []uint64{1, 2, 3, 4, 5, 6, 7, 8, 9, 10, 11}},
		"more than half of ten":      {spec.OrderNone, "xx.xx.xx...", 0, 10, []uint64{1, 2, 3, 4, 5, 6, 7, 8, 9, 10}},
		"one lane":                   {spec.OrderTotal, "..x.", 2, 0, []uint64{1, 2, 3}},
		"passed letters hold a lane": {spec.OrderKey, "........", 2, 0, []uint64{3, 4, 7, 8, 1, 2}},
		"a failure holds its lane":   {spec.OrderKey, "x.....", 0, 0, []uint64{1, 2, 3, 4, 6}},
	} {
		synctest.Test(t, func(t *testing.T) {
			w := newHarness(t)
			w.deliver = rejectMarked(c.letters)
			r := replayer(t, w, newMemoryLetters(len(c.letters)), func(cfg *Config) { cfg.Order = c.order })
			require.Equal(t, c.resume, r.scan(t.Context(), c.after), name)
			require.Equal(t, c.want, w.sentSeqs(), name)
		})
	}
}

func TestAScanSlowsDownAfterAFailureAndLogsOnlyIfItHasTriedALetter(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		w, g, log := newHarness(t), newMemoryLetters(5), new(strings.Builder)
		w.deliver, g.maxRetries = rejectMarked("..x.."), 1
		r := replayer(t, w, g)
		r.log = slog.New(slog.NewTextHandler(log, nil))
		r.scan(t.Context(), 0)
		r.scan(t.Context(), 0)
		require.Equal(t, inMillis(500, 250, 1000, 500), gaps(w.sendTimes()))
		require.Regexp(t, `ended" tried=5 delivered=4\n$`, log.String())
		require.Equal(t, 5, strings.Count(log.String(), "dead letter replayed"))
	})
}

func TestAScanTriesABatchOnceAndChargesNoLetterForAnOutage(t *testing.T) {
	down := sink.Failure{Class: delivery.ClassTransient}
	withBatchOfLetters(t, nil, func(t *testing.T, w *harness, g *faultyLetters, r *Replayer) {
		w.deliver = result(emit.Result{Class: down.Class, Failures: map[uint64]sink.Failure{1: down, 2: down, 3: down}})
		r.scan(t.Context(), 0)
		require.Equal(t, []uint64{1, 2, 3}, w.sentSeqs())
		require.Empty(t, g.outcomes)
		require.Zero(t, g.claimed())
	})
}

func TestAScanWaitsForTheThrottleOnlyWithinItsIntervalAndNotForABreaker(t *testing.T) {
	for _, c := range []struct {
		rate         string
		open         bool
		sent, resume int
	}{{"2/m", false, 3, 0}, {"1/h", false, 1, 1}, {"2/m", true, 0, 0}} {
		synctest.Test(t, func(t *testing.T) {
			w, g := newHarness(t), newMemoryLetters(3)
			r := replayer(t, w, g, func(cfg *Config) { cfg.Config = limitedTo(t, c.rate) })
			if c.open {
				w.openBreaker(r.deps.Target)
			}
			require.EqualValues(t, c.resume, r.scan(t.Context(), 0), "%+v", c)
			require.Equal(t, []int{c.sent, c.sent}, []int{len(w.sends), g.claims}, "%+v", c)
		})
	}
}

func TestAScanEndsWithItsLeaseAndKeepsItsPlace(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		w := newHarness(t)
		time.AfterFunc(600*time.Millisecond, func() { w.setLease(false) })
		require.EqualValues(t, 2, replayer(t, w, newMemoryLetters(5)).scan(t.Context(), 0))
	})
}

func TestEachScanReleasesStaleClaimsAndNoneRunsAtTheStartOrWithoutTheLease(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		w, g := newHarness(t), newMemoryLetters(1)
		g.letters[0].holder = [16]byte{9}
		ctx, cancel := context.WithTimeout(t.Context(), 10*time.Minute)
		defer cancel()
		time.AfterFunc(3*time.Minute, func() { w.setLease(false) })
		replayer(t, w, g).Run(ctx)
		require.Equal(t, []int{3, 0}, []int{g.stale, g.open()})
		require.Positive(t, w.sends[0].at, "emitters that start together do not scan together")
	})
}

func TestAScanGoesOnAtAnUnhealthyDestinationUntilItsFirstFailure(t *testing.T) {
	for failing, want := range map[uint64][]uint64{1: {1}, 2: {1, 2}, 9: {1, 2, 3}} {
		synctest.Test(t, func(t *testing.T) {
			w, g := newHarness(t), newMemoryLetters(3)
			w.deliver = func(_ context.Context, b *emit.Batch) emit.Result { return emit.Result{OK: b.First != failing} }
			r := replayer(t, w, g)
			for n := 0; !r.deps.Target.Status().Open; n++ {
				require.Less(t, n, 1000, "the breaker stays closed")
				permit, _ := r.deps.Target.Admit(time.Now(), target.Request{Kind: target.Only})
				permit.End(time.Now(), target.Sent{Result: transient(), Fate: target.Responded})
			}
			time.Sleep(time.Minute)
			g.letters[0].Stamp = g.Stamp() // its death is the last entry of the log
			r.scan(t.Context(), 0)
			require.Equal(t, want, w.sentSeqs())
		})
	}
}

func TestAScanThatHasPassedAThrottledLetterSendsNoLaterOneOfItsKeyWhenTheRateLimitEnds(t *testing.T) {
	withThrottledKey(t, func(t *testing.T, emitter *harness, stop func() error) {
		w := newHarness(t)
		w.control, w.deliver = emitter.control, acceptAfter(12*time.Second)
		replayer(t, w, newMemoryLetters(9), func(c *Config) { c.Order = spec.OrderKey }).scan(t.Context(), 0)
		require.Equal(t, []uint64{1, 2, 3, 5, 6, 7, 9}, w.sentSeqs())
		noError(t, stop)
	})
}

func TestAScheduledReplayWaitsForAHeldKey(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		w, g := newHarness(t), newMemoryLetters(8) // letters 4 and 8 have the key 1
		w.control = emit.NewControl()
		w.deliver = func(context.Context, *emit.Batch) emit.Result {
			if time.Since(w.began) == 0 {
				return emit.Result{Status: 429, Class: delivery.ClassRateLimited, RetryAfter: 40 * time.Second}
			}
			return emit.Result{OK: true}
		}
		w.add(1, 1)
		defer noError(t, w.start(config()))
		time.Sleep(time.Second)
		r := replayer(t, w, g)
		r.scan(t.Context(), 0)
		require.Equal(t, 2, g.open())
		time.Sleep(time.Minute)
		r.scan(t.Context(), 0)
		require.Zero(t, g.open())
	})
}

func TestScheduledReplaysCountOnlyWhileTheDestinationWorks(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		w, letters := newHarness(t), newMemoryLetters(8)
		acceptedByKey := map[uint64][]uint64{}
		w.deliver = func(_ context.Context, b *emit.Batch) emit.Result {
			if time.Since(w.began) <= 3*time.Hour || b.First == 8 {
				return transient()
			}
			acceptedByKey[b.First%4] = append(acceptedByKey[b.First%4], b.First)
			return emit.Result{OK: true}
		}
		r := replayer(t, w, letters, func(c *Config) { c.Order = spec.OrderKey })
		ctx, cancel := context.WithTimeout(t.Context(), 4*time.Hour)
		defer cancel()
		r.Run(ctx)
		require.Equal(t, map[uint64][]uint64{0: {4}, 1: {1, 5}, 2: {2, 6}, 3: {3, 7}}, acceptedByKey)
		require.Zero(t, letters.letters[0].Redeliveries)
		require.NotZero(t, letters.letters[7].Redeliveries, "the letter failed while the others were accepted")
	})
}

func TestAScanLeavesABatchAloneIfAnyOfItsLettersIsNotDue(t *testing.T) {
	for name, edit := range map[string]func(*storedLetter){
		"without replays left": func(l *storedLetter) { l.Redeliveries = 5 },
		"claimed":              func(l *storedLetter) { l.Claimed = true },
		"newer than the scan":  func(l *storedLetter) { l.Stamp = time.Now().UnixNano() + 1 },
	} {
		for seq := 1; seq <= 3; seq++ {
			withBatchOfLetters(t, nil, func(t *testing.T, _ *harness, g *faultyLetters, r *Replayer) {
				g.change(edit, seq)
				r.scan(t.Context(), 0)
				require.Zero(t, g.claims, "letter %d is %s", seq, name)
			})
		}
	}
}

func TestAScheduledReplayCommitsWhatArrivedAlsoDuringAnOutage(t *testing.T) {
	withBatchOfLetters(t, nil, func(t *testing.T, w *harness, g *faultyLetters, r *Replayer) {
		busy := sink.Failure{Class: delivery.ClassRateLimited}
		w.deliver = result(emit.Result{Class: busy.Class, Status: 429, Failures: map[uint64]sink.Failure{1: busy, 3: busy}})
		r.scan(t.Context(), 0)
		require.Equal(t, 2, g.open())
		require.Equal(t, []bool{false, true, false}, []bool{g.volume[0].Closed, g.volume[1].Closed, g.volume[2].Closed})
	})
}

func TestAScanNeverAttemptsPoison(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		w, g := newHarness(t), newMemoryLetters(1)
		g.letters[0].Poison = true

		ctx, cancel := context.WithTimeout(t.Context(), 24*time.Hour)
		defer cancel()
		replayer(t, w, g).Run(ctx)
		require.Empty(t, w.order())
	})
}

func TestAScanLeavesTheRejectedEventsOutOfABatch(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		w := newHarness(t)
		letters := newMemoryLetters(2)
		letters.change(func(l *storedLetter) { l.Shared = true }, 1, 2)
		letters.change(func(l *storedLetter) { l.Rejected = true }, 1)

		replayer(t, w, letters, func(*Config) {}).scan(t.Context(), 0)

		require.Equal(t, []uint64{2}, w.sentSeqs())
	})
}
