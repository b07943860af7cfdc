package emit

import (
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"penstock/event"
	"penstock/internal/delivery"
	"penstock/internal/untrusted"
)

// overfull returns an idle runner that has seen a failure, and whose backlog is over its limit. It has one batch for each
// prior. If down is set, its breaker is open.
func (w *harness) overfull(down bool, priors ...Prior) *runner {
	cfg := config()
	cfg.Overfull, cfg.Emitter.Concurrency = func() bool { return true }, 100
	r := w.idleRunner(cfg)
	r.push().anyFailed = true
	w.addAlike(len(priors), 0)
	for i, b := range w.batches {
		b.Prior = priors[i]
		r.admit(b)
	}
	if down {
		w.openBreaker(r.deps.Target)
	}
	return r
}

// givenUp ends the running loads, and returns the batches that are on their way to the volume or the log.
func (r *runner) givenUp() (firsts []uint64) {
	for r.slots.used > 0 {
		(<-r.results)()
	}
	for _, batch := range r.admitted.all() {
		if batch.phase == phaseGivingUp {
			firsts = append(firsts, batch.first)
		}
	}
	return firsts
}

func TestABacklogLosesItsRetriesFirstAndWhileTheDestinationWorksOnlyThoseThatKeepFailing(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		due := func(n uint32) Prior { return Prior{Attempts: n} }
		later := func(n uint32) Prior { return Prior{Attempts: n, FirstFailed: time.Now(), LastFailed: time.Now()} }
		for i, c := range []struct {
			down   bool
			slots  int
			priors []Prior
			want   []uint64
		}{
			{true, 1, []Prior{{}, later(1), due(1)}, []uint64{3}},
			{true, 2, []Prior{{}, later(1), due(1)}, []uint64{2, 3}},
			{true, 9, []Prior{{}, later(1), due(1)}, []uint64{1, 2, 3}},
			{false, 9, []Prior{{}, later(keepsFailing), due(keepsFailing)}, []uint64{2, 3}},
			{false, 9, []Prior{{}, later(keepsFailing - 1)}, nil},
			{false, 9, []Prior{due(1), later(keepsFailing)}, nil}, // it waits until the due retry has started
		} {
			r := newHarness(t).overfull(c.down, c.priors...)
			r.slots.size = c.slots
			r.push().giveUpBacklog(time.Now())
			require.Equal(t, c.want, r.givenUp(), i)
		}
	})
}

func TestGivingUpIsBoundedByTheUncommittedBatchesAndByTheMemory(t *testing.T) {
	for _, giveUp := range []func(*push, time.Time){(*push).giveUpBacklog, (*push).giveUpSpent} {
		for memory, want := range map[int]int{1 << 20: backlogAhead, 5000: 5} {
			synctest.Test(t, func(t *testing.T) {
				r := newHarness(t).overfull(true, make([]Prior, backlogAhead+1)...)
				for _, batch := range r.admitted.all() {
					r.memory.unload(batch)
					batch.pushed.failedHere = true
				}
				r.memory.limit = memory
				giveUp(r.push(), time.Now())
				require.Len(t, r.givenUp(), want)
				require.Equal(t, []int{want, want * 1000}, []int{r.letters.unwritten(), r.memory.loaded})
			})
		}
	}
}

func TestABacklogThatTheVolumeRejectsIsOfferedAgainAfterAPauseWithItsLastResponse(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		w := newHarness(t)
		r := w.overfull(true, Prior{}, Prior{})
		last := delivery.Attempt{Class: delivery.ClassTransient, Status: 503, Reason: "503", Body: untrusted.Stored([]byte("in maintenance"))}
		r.memory.limit, r.admitted.front().history = 2000, []delivery.Attempt{{Status: 500}, last}
		round := func(after time.Duration) int {
			time.Sleep(after)
			r.push().giveUpBacklog(time.Now())
			n := len(r.givenUp())
			r.letters.flush(t.Context(), time.Now())
			if n > 0 {
				r.onWritten(<-r.letters.done)
			}
			return n
		}
		w.write = func() error { return errRejected }
		require.Equal(t, 2, round(0))
		require.Equal(t, counts{waiting: 2, loaded: 1000}, r.counts())
		w.write = nil
		require.Zero(t, round(backlogPause-1))
		require.Equal(t, 2, round(1))
		r.outbox.flush(t.Context(), time.Now(), true)
		require.NoError(t, <-r.outbox.done)
		for i, want := range []delivery.Attempt{last, {Class: delivery.ClassTransient, Reason: causeBacklog}} {
			o := w.outcomes[i]
			require.Equal(t, []any{want.Class, want.Status, want.Reason, delivery.FingerprintOf(event.IDKey{}, want)}, []any{o.Class, o.Status, o.Reason, o.Fingerprint})
		}
	})
}

func TestInAnOutageEachEventExpiresWithinASixteenthOfTheTTLAfterItsTime(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		const ttl = 30 // minutes, with one event in each
		w := newHarness(t)
		r := w.overfull(true)
		r.cfg.Pending = func() uint64 { return uint64(len(w.batches)) }
		for minute := range 3 * ttl {
			w.add(1)
			r.reader.next.c = w.batches[minute]
			r.onRead()
			r.push().giveUpSpent(time.Now())
			expired := max(0, minute+1-ttl)
			require.Contains(t, []int{expired, expired - 1}, len(r.givenUp()), "minute %d", minute)
			require.LessOrEqual(t, len(r.push().outage.samples), outageSamples+2)
			time.Sleep(time.Minute)
		}
		tell(r.deps.Target, Result{OK: true})
		r.push().giveUpSpent(time.Now())
		require.Empty(t, r.push().outage.samples)
	})
}

func TestInAnOutageAnExpiredRetryDoesNotWaitBehindAYoungerOne(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		r := newHarness(t).overfull(true, Prior{Attempts: 1}, Prior{Attempts: 1}, Prior{Attempts: 1})
		for i, batch := range r.admitted.all() {
			batch.pushed.failedHere, batch.firstFailed = true, time.Now().Add(-time.Duration(28+i)*time.Minute)
		}
		for _, want := range [][]uint64{{3}, {2, 3}, {1, 2, 3}} {
			r.push().giveUpSpent(time.Now())
			require.Equal(t, want, r.givenUp())
			time.Sleep(time.Minute)
		}
	})
}
