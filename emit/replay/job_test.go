package replay

import (
	"context"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
	"golang.org/x/time/rate"

	"penstock/emit"
	"penstock/emit/target"
	"penstock/internal/delivery"
	"penstock/internal/loop"
	"penstock/internal/spec"
)

// fakeSupplier is a Supplier that notes the results of its attempts. Its funcs may be nil.
type fakeSupplier struct {
	ready, reserve, settle func() error
	results                []AttemptResult
}

func callIfSet(f func() error) error {
	if f == nil {
		return nil
	}
	return f()
}

func (s *fakeSupplier) Ready() error   { return callIfSet(s.ready) }
func (s *fakeSupplier) Reserve() error { return callIfSet(s.reserve) }
func (s *fakeSupplier) Settle(v AttemptResult) {
	s.results = append(s.results, v)
	_ = callIfSet(s.settle)
}

// newJob returns the Replay of a job that sends to the harness, beside an idle emitter.
func (w *harness) newJob(cfg emit.Config) *Replay {
	cfg.Pending = func() uint64 { return 0 }
	return ForJob(w.t.Context(), cfg, emit.Deps{Lease: w, Target: w.targetWithoutBreaker(cfg), Control: w.control}, nil)
}

// replayBatches sends all batches of the harness side by side, and returns the times of the attempts.
func (w *harness) replayBatches(p *Replay) []time.Duration {
	var running sync.WaitGroup
	for i := range w.batches {
		turn := p.Queue(&w.batches[i])
		running.Go(func() {
			assert.NoError(w.t, turn.Send(w.t.Context(), new(fakeSupplier)))
			turn.End("")
		})
		synctest.Wait()
	}
	running.Wait()
	return w.sendTimes()
}

func (w *harness) sendTimes() (at []time.Duration) {
	w.locked(func() {
		for _, s := range w.sends {
			at = append(at, s.at)
		}
	})
	return at
}

func inMillis(all ...time.Duration) []time.Duration {
	for i := range all {
		all[i] *= time.Millisecond
	}
	return all
}

// acceptAfter is a destination that needs d for each batch.
func acceptAfter(d time.Duration) func(context.Context, *emit.Batch) emit.Result {
	return func(ctx context.Context, _ *emit.Batch) emit.Result { return emit.Result{OK: loop.Sleep(ctx, d)} }
}

func configWithRate(t *testing.T, text string) emit.Config {
	cfg := config()
	var err error
	cfg.Emitter.Rate, err = spec.ParseRate(text)
	require.NoError(t, err)
	return cfg
}

// A job is a bulk replay. When something on our side prevents an attempt, it waits and counts no failure. Only the end of
// its context (its patience) makes it give up.
func TestAJobWaitsOutEachObstacleAtNoCostUnlessItIsStopped(t *testing.T) {
	for name, obstruct := range map[string]func(w *harness, s *fakeSupplier, fails func() error){
		"not ready":    func(_ *harness, s *fakeSupplier, fails func() error) { s.ready = fails },
		"not reserved": func(_ *harness, s *fakeSupplier, fails func() error) { s.reserve = fails },
		"no lease":     func(w *harness, _ *fakeSupplier, _ func() error) { w.setLease(false) },
		"a lease that ends at the last moment": func(w *harness, s *fakeSupplier, fails func() error) {
			s.reserve = func() error {
				w.setLease(fails() == nil)
				return nil
			}
		},
		"no descriptor": func(w *harness, _ *fakeSupplier, fails func() error) {
			w.deliver = func(context.Context, *emit.Batch) emit.Result {
				return emit.Result{OK: fails() == nil, NotMade: fails() != nil}
			}
		},
	} {
		for _, patience := range []time.Duration{time.Hour, 600 * time.Millisecond} {
			synctest.Test(t, func(t *testing.T) {
				// The obstacle ends at 2.9 s, which the job notices at 3 s, unless its patience has run out before.
				const over = 2900 * time.Millisecond
				w := newHarness(t)
				s := new(fakeSupplier)
				w.addEvent()
				obstruct(w, s, func() error {
					if time.Since(w.began) < over {
						return errRejected
					}
					return nil
				})
				defer time.AfterFunc(over, func() { w.setLease(true) }).Stop()

				ctx, cancel := context.WithTimeout(t.Context(), patience)
				defer cancel()
				err := w.newJob(config()).Queue(&w.batches[0]).Send(ctx, s)

				require.Equal(t, min(patience, 3*time.Second), time.Since(w.began), name)
				if patience < over {
					require.Error(t, err, name)
					require.Empty(t, s.results, name)
					return
				}
				require.NoError(t, err, name)
				require.Len(t, s.results, 1, name)
				require.True(t, s.results[0].OK, name)
				require.True(t, s.results[0].Last, name)
			})
		}
	}
}

// The events of a batch may be resolved elsewhere while a bulk replay (a job) holds it. Send then returns at once, without
// another attempt or a backoff.
func TestAJobIsDoneWithABatchAsSoonAsItIsEmpty(t *testing.T) {
	for _, c := range []struct {
		emptied   string // when the batch loses its events
		wantSends int
		wantOK    []bool // for each result that the supplier gets
	}{
		{emptied: "before it is queued", wantSends: 0, wantOK: nil},
		{emptied: "before its attempt", wantSends: 0, wantOK: []bool{true}},
		{emptied: "after a failure", wantSends: 1, wantOK: []bool{false}},
	} {
		synctest.Test(t, func(t *testing.T) {
			w := newHarness(t)
			w.addEvent()
			w.deliver = alwaysRespond(transientFailure())
			empty := func() error {
				w.batches[0].Deliveries = nil
				return nil
			}

			s := new(fakeSupplier)
			switch c.emptied {
			case "before it is queued":
				require.NoError(t, empty())
			case "before its attempt":
				s.ready = empty
			case "after a failure":
				s.settle = empty
			}

			require.NoError(t, w.newJob(config()).Queue(&w.batches[0]).Send(t.Context(), s))

			var ok []bool
			for _, result := range s.results {
				ok = append(ok, result.OK)
			}
			require.Equal(t, c.wantOK, ok, c.emptied)
			require.Len(t, w.sends, c.wantSends, c.emptied)
			require.Zero(t, time.Since(w.began), c.emptied)
		})
	}
}

// A bulk replay (a job) may have its own limit in events per second. Without one, it may use the whole request rate of an
// idle emitter.
func TestAJobKeepsItsOwnRateAndUsesAllOfTheEmitters(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		w := newHarness(t)
		cfg := config()
		cfg.Order = spec.OrderTotal
		for _, events := range []int{2, 1, 5, 4} {
			w.addBatchOf(events)
		}

		// The job's own rate is one event a second with a burst of two, so each later batch waits a second for each event.
		p := w.newJob(cfg)
		p = ForJob(t.Context(), p.cfg, p.deps, rate.NewLimiter(1, 2))
		require.Equal(t, inMillis(0, 1000, 6000, 10_000), w.replayBatches(p))

		// A stop ends that wait.
		ctx, cancel := context.WithCancel(t.Context())
		time.AfterFunc(time.Second, cancel)
		require.ErrorIs(t, p.Queue(&w.batches[2]).Send(ctx, new(fakeSupplier)), context.Canceled)
	})

	// Without a rate of its own, the job sends at the emitter's ten requests a second.
	synctest.Test(t, func(t *testing.T) {
		w := newHarness(t)
		w.addEvents(11)

		sentAt := w.replayBatches(w.newJob(configWithRate(t, "10/s")))

		require.InDelta(t, 1, sentAt[10].Seconds(), 0.02)
	})
}

// A bulk replay (a job) gets half of the emitter's concurrency, but at least one slot. If that is the only slot and new
// events are pending, it waits for yieldDelay before an attempt. A replay by id never waits.
func TestOnlyAJobThatCouldTakeAllSlotsGivesWayToNewEvents(t *testing.T) {
	for _, c := range []struct {
		kind        target.Kind
		concurrency int
		pending     uint64
		want        time.Duration
	}{
		{kind: target.Job, concurrency: 1, pending: 1, want: yieldDelay},
		{kind: target.Job, concurrency: 1, pending: 0, want: 0},
		{kind: target.Job, concurrency: 2, pending: 1, want: 0},
		{kind: target.Manual, concurrency: 1, pending: 1, want: 0},
	} {
		synctest.Test(t, func(t *testing.T) {
			w := newHarness(t)
			cfg := config()
			cfg.Emitter.Concurrency = c.concurrency
			cfg.Pending = func() uint64 { return c.pending }
			w.addEvent()

			replay := newReplay(t.Context(), c.kind, cfg, emit.Deps{Lease: w, Target: w.target(cfg)})
			sentAt := w.replayBatches(replay)

			require.Equal(t, c.want, sentAt[0], "%+v", c)
		})
	}
}

// With a concurrency of one, a bulk replay (a job) pauses to let pending events go first. An event that is not due yet
// causes no such pause.
func TestAJobDoesNotGiveWayToDelayedEvents(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		w := newHarness(t)
		w.control = emit.NewControl()
		w.addEvent()
		w.batches[0].Deliveries[0].Due = time.Now().Add(time.Hour).UnixNano()
		cfg := config()
		cfg.Pending = func() uint64 { return 1 }
		cfg.Emitter.Concurrency = 1
		defer stopCleanly(t, w.start(cfg))
		synctest.Wait()

		job := ForJob(t.Context(), cfg, emit.Deps{Lease: w, Target: w.target(cfg), Control: w.control}, nil)
		batch := emit.Batch{ID: "replayed", First: 9, Last: 9, Deliveries: []emit.Delivery{{Seq: 9}}}
		require.NoError(t, job.Queue(&batch).Send(t.Context(), new(fakeSupplier)))
		require.Equal(t, inMillis(0), w.sendTimes())
	})
}

// A bulk replay (a job) uses two of the emitter's four concurrent attempts, and gives a free one to the oldest waiting
// batch.
func TestAJobGivesHalfOfTheSlotsToItsOldestBatches(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		w := newHarness(t)
		w.addEvents(6)

		// The batches 6 and 5 arrive first, and take the job's two slots. The next turn goes to the oldest of those that wait.
		b := w.batches
		w.batches = []emit.Batch{b[5], b[4], b[2], b[0], b[3], b[1]}
		w.deliver = acceptAfter(time.Second)

		require.Equal(t, inMillis(0, 0, 1000, 1000, 2000, 2000), w.replayBatches(w.newJob(config())))
		require.ElementsMatch(t, []string{"c1", "c2"}, w.sentIDs()[2:4])
	})
}

// The destination has rate-limited key 1 for the live emitter. A bulk replay (a job) honours that too, but sends its batch
// with key 9 at once.
func TestAJobSendsOtherKeysWhileOneIsThrottled(t *testing.T) {
	withThrottledKey(t, func(t *testing.T, emitter *harness, stop func() error) {
		w := newHarness(t)
		cfg := config()
		w.control = emitter.control
		cfg.Emitter.Concurrency = 2
		w.addEventWithKey(1)
		w.addEventWithKey(9)

		wait := w.control.ThrottledFor(t.Context(), w.batches[0].Deliveries)
		require.Equal(t, []time.Duration{0, wait}, w.replayBatches(w.newJob(cfg)))
		require.Equal(t, []string{"c2", "c1"}, w.sentIDs())
		stopCleanly(t, stop)
	})
}

// A bulk replay (a job) gives up on a batch after five counted failures, or sooner if max_attempts or the TTL says so.
// Failures count only once another request has shown that the destination is up.
func TestAJobBacksOffAndGivesUpOnceEnoughFailuresHaveCounted(t *testing.T) {
	for name, c := range map[string]struct {
		ttl         time.Duration
		maxAttempts int
		want        []time.Duration // the gaps between the attempts
	}{
		"five":         {ttl: time.Hour, want: inMillis(1000, 2000, 1000, 2000, 4000, 8000)},
		"max_attempts": {ttl: time.Hour, maxAttempts: 2, want: inMillis(1000, 2000, 1000)},
		"ttl":          {ttl: 5 * time.Second, want: inMillis(1000, 2000, 1000, 2000, 2000)},
	} {
		synctest.Test(t, func(t *testing.T) {
			w := newHarness(t)
			cfg := config()
			s := new(fakeSupplier)
			cfg.Emitter.Retry.TTL = spec.Duration(c.ttl)
			cfg.Emitter.Retry.MaxAttempts = c.maxAttempts
			w.addEvents(2)
			w.deliver = func(_ context.Context, b *emit.Batch) emit.Result { return emit.Result{OK: b.First == 2} }

			// The first two failures look like an outage, and are free. Once the other batch has succeeded, failures count, and
			// their backoff begins anew.
			p := w.newJob(cfg)
			time.AfterFunc(2*time.Second, func() { assert.NoError(t, p.Queue(&w.batches[1]).Send(t.Context(), new(fakeSupplier))) })
			require.NoError(t, p.Queue(&w.batches[0]).Send(t.Context(), s))

			require.Equal(t, c.want, gaps(w.sendTimesOf("c1")), name)
			for i, v := range s.results {
				require.Equal(t, AttemptResult{Result: emit.Result{Class: delivery.ClassTransient}, Last: i == len(c.want)}, v, name)
			}
		})
	}
}

// In an ordered bulk replay, an undelivered batch blocks its keys for all later batches. Each key is reported as blocked
// once, and errors name the batch that began the chain.
func TestAJobLearnsOfEachBlockedLaneOnceAndNamesTheFirstCause(t *testing.T) {
	w := newHarness(t)
	cfg := config()
	cfg.Order = spec.OrderKey
	p := w.newJob(cfg)
	queueBatchWithKeys := func(keys ...uint64) *Turn {
		w.addBatchWithKeys(keys...)
		return p.Queue(&w.batches[len(w.batches)-1])
	}

	queueBatchWithKeys(1).End("the first")

	// The second batch is held up by key 1, and so blocks key 2 as well.
	second := queueBatchWithKeys(1, 2)
	require.ErrorIs(t, second.Send(t.Context(), new(fakeSupplier)), ErrBehind)
	require.Equal(t, []uint64{1, 2}, second.Lanes())
	second.End("the second")

	// The third is held up by key 2, but turns out to be resolved, so key 3 stays free.
	resolved := queueBatchWithKeys(2, 3)
	last := queueBatchWithKeys(3)
	require.ErrorContains(t, resolved.Send(t.Context(), new(fakeSupplier)), "behind the first")
	resolved.End("")
	require.NoError(t, last.Send(t.Context(), new(fakeSupplier)), "a batch that needs no delivery blocks nothing")
	last.End("")
	require.Empty(t, p.order.newest, "a long job does not keep its ended turns")

	p.cfg.Order = spec.OrderTotal
	require.Empty(t, p.Queue(new(emit.Batch)).Lanes(), "a batch without events is in no lane")
}

// An empty batch normally counts as done at once. After the job has stopped, Send must return ErrStopping even for that.
func TestAJobThatHasStoppedReportsNoWaitingBatchAsDone(t *testing.T) {
	ctx, cancel := context.WithCancel(t.Context())
	cancel()
	turn := newHarness(t).newJob(config()).Queue(new(emit.Batch))

	require.ErrorIs(t, turn.Send(ctx, new(fakeSupplier)), emit.ErrStopping)
}

// With no other requests to compare with, a bulk replay (a job) cannot tell an outage from a bad batch. It assumes an outage
// for an hour before failures count, but for only five minutes after a 500, which the event itself often causes.
func TestWithoutOtherTrafficAJobsFailuresAreFreeForAnHourButA500OnlyForFiveMinutes(t *testing.T) {
	for status, want := range map[int]time.Duration{500: 5 * time.Minute, 503: time.Hour, 429: time.Hour} {
		synctest.Test(t, func(t *testing.T) {
			w := newHarness(t)
			cfg := config()

			// The job tries once a minute, and ends at the first failure that counts.
			cfg.Emitter.Retry.Backoff.Min = cfg.Emitter.Retry.Backoff.Max
			cfg.Emitter.Retry.MaxAttempts = 1
			w.addEvent()
			failure := emit.Result{Status: status}
			if status == 429 {
				failure.Class = delivery.ClassRateLimited
			}
			w.deliver = alwaysRespond(failure)

			w.replayBatches(w.newJob(cfg))
			require.Equal(t, want, time.Since(w.began), status)
		})
	}
}

// A job closes its dead letters in order. If later batches took the space for their copies, the oldest might never get any,
// and no letter would be closed to free more.
func TestAJobGivesAScarceResourceToItsOldestBatch(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		w := newHarness(t)
		w.addEvents(20)

		// Every batch but the first would fit at once.
		var mu sync.Mutex
		var made []uint64
		w.deliver = func(_ context.Context, b *emit.Batch) emit.Result {
			if b.First == 1 && time.Since(w.began) < time.Minute {
				return emit.Result{NotMade: true}
			}

			mu.Lock()
			defer mu.Unlock()
			made = append(made, b.First)
			return emit.Result{OK: true}
		}

		cfg := config()
		cfg.Emitter.Concurrency = 8
		w.replayBatches(w.newJob(cfg))
		require.Len(t, made, 20)
		require.EqualValues(t, 1, made[0])
	})
}
