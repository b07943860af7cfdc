package emit

import (
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"penstock/internal/delivery"
)

func TestAWaiterIsCalledAsSoonAsAllEarlierReportsAreCommittedAndNoSooner(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		w, cfg, dice := newHarness(t), config(), newDice(1, 2)
		cfg.OutcomeBatch = 3
		w.propose = func([]Outcome) error { return map[bool]error{true: ErrStaleEpoch}[dice.roll(4) == 0] }
		r := w.idleRunner(cfg)
		o, added, committed := r.outbox, 0, 0
		var waiters []int // the reports before each
		for range 1000 {
			switch running := o.proposing != nil; dice.roll(5) {
			case 0:
				o.note(new(trackedBatch), []delivery.Kind{delivery.Delivered, delivery.Dead}[dice.roll(2)], Outcome{})
				added++
			case 1:
				waiters = append(waiters, added)
				o.afterCommit(func() {
					require.GreaterOrEqual(t, committed, waiters[0])
					waiters = waiters[1:]
				})
			case 2:
				if running {
					committed += len(o.take(<-o.done))
					o.notify()
				}
			default:
				o.flush(t.Context(), time.Now(), false)
				synctest.Wait()
				require.Equal(t, running || len(waiters) > 0 || added-committed >= 3, o.proposing != nil, "only a waiter or a full outbox ends the gathering")
			}
			require.True(t, len(waiters) == 0 || waiters[0] > committed)
			require.Equal(t, added-committed, o.uncommitted())
			require.Equal(t, r.recount(), r.counts())
		}
	})
}

func TestOutcomesGatherFromTheFirstOfThemOrFromTheLastProposal(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		w, cfg := newHarness(t), config()
		cfg.OutcomeBatch = 2
		o := w.idleRunner(cfg).outbox
		due := func() time.Duration { at, _ := o.due(); return at.Sub(w.began) }
		for range 3 {
			time.Sleep(10 * time.Millisecond)
			o.note(new(trackedBatch), delivery.Failed, Outcome{})
			require.Equal(t, 60*time.Millisecond, due())
		}
		o.flush(t.Context(), time.Now(), false)
		o.take(<-o.done)
		require.Equal(t, 80*time.Millisecond, due())
		o.note(new(trackedBatch), delivery.Attempted, Outcome{})
		require.Equal(t, 33*time.Millisecond, due())
		o.dropAnnouncements()
		require.Equal(t, 80*time.Millisecond, due())
	})
}

func TestAQueuedFailureIsNotAwaitedBecauseOfALaterRejection(t *testing.T) {
	batch := new(trackedBatch)
	queued := report{batch: batch, kind: delivery.Failed, outcomes: []Outcome{{Class: delivery.ClassTransient}}}

	batch.noteRejection(delivery.Attempt{Class: delivery.ClassPermanent})

	require.False(t, queued.awaited(), "the outbox has counted it already")
}
