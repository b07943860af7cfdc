package bucket

import (
	"context"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
)

func TestALostResponseOrAConflictDoesNotFenceTheWriter(t *testing.T) {
	simulate(t, func(t *testing.T, o *objects) {
		a := newActiveNode(t, o)
		for _, f := range []fault{{responseLost: true}, {rejection: err409}, {rejection: ErrRejected}, {delay: 30 * time.Second}} {
			a.store.set(only(methodPut, "", f))
			index := a.add(0)
			time.Sleep(2 * heartbeatInterval)
			a.store.set(healthy)
			require.NoError(t, a.WaitDurable(index, nil))
			time.Sleep(time.Minute)
			require.NoError(t, a.Err())
		}
		require.Len(t, o.keys(logPrefix), window+4)
	})
}

func TestOneHungRequestCostsASecond(t *testing.T) {
	simulate(t, func(t *testing.T, o *objects) {
		a := newActiveNode(t, o)
		a.store.set(func(string, string) fault {
			a.store.faults = healthy
			return fault{delay: time.Hour}
		})
		began := time.Now()
		a.write(1)
		require.Less(t, time.Since(began), 1100*time.Millisecond)
	})
}

func TestALoneEntryWaitsForOnePutOnly(t *testing.T) {
	simulate(t, func(t *testing.T, o *objects) {
		a := newActiveNode(t, o)
		began := time.Now()
		a.write(1)
		require.Equal(t, healthy("", "").delay, time.Since(began))
	})
}

func TestRequestsOfAnIdleHour(t *testing.T) {
	simulate(t, func(t *testing.T, o *objects) {
		active, standby := newActiveNode(t, o), newProcess(t, o)
		go standby.takeOver(t.Context())
		time.Sleep(5 * time.Second)
		active.store.takeCount()
		standby.store.takeCount()
		time.Sleep(time.Hour)
		require.Equal(t, map[string]int{methodPut: 1800}, active.store.takeCount())
		polls := standby.store.takeCount()
		require.Len(t, polls, 1)
		require.InDelta(t, 14_000, polls[methodGet], 400)
		require.InDelta(t, 6.48, active.bucket.metrics.monthlyDollars(), 0.05)
		require.InDelta(t, 4, standby.follower.bucket.metrics.monthlyDollars(), 0.15)
	})
}

func TestRequestsFollowTimeAndNotEntries(t *testing.T) {
	for _, perSecond := range []int{100, 10_000} {
		simulate(t, func(t *testing.T, o *objects) {
			a := newActiveNode(t, o)
			a.store.takeCount()
			for range 400 {
				for range perSecond / 100 {
					a.add(0)
				}
				time.Sleep(10 * time.Millisecond)
			}
			require.InDelta(t, 4*10.5, a.store.takeCount()[methodPut], 1)
		})
	}
}

func TestAnEntryIsAcknowledgedOnlyWhenItsObjectIsInTheBucket(t *testing.T) {
	simulate(t, func(t *testing.T, o *objects) {
		a := newActiveNode(t, o)
		a.write(1)
		require.Zero(t, a.Unsynced())
		a.store.set(only(methodPut, logPrefix, fault{rejection: err503}))
		index := a.add(0)
		require.Positive(t, a.Unsynced())
		ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
		defer cancel()
		require.ErrorContains(t, a.WaitDurable(index, ctx.Done()), "in time")
		require.Equal(t, Mark{window + 1, 1}, a.Durable())
		a.Close()
		require.ErrorIs(t, a.WaitDurable(index, nil), ErrClosed)
		require.NoError(t, a.WaitDurable(index-1, nil))
	})
}

func TestAWriterTakesOnlyTheNextEntryAndNoneAfterItsEnd(t *testing.T) {
	for _, end := range []error{ErrClosed, ErrFenced} {
		simulate(t, func(t *testing.T, o *objects) {
			a := newActiveNode(t, o)
			a.write(1)
			require.ErrorContains(t, a.Append(Entry{Index: 1}), "want entry 2")
			require.ErrorContains(t, a.Append(Entry{Index: 3}), "want entry 2")
			if end == ErrClosed {
				require.NoError(t, a.Release(t.Context()))
			} else {
				a.store.set(only(methodPut, headKey, fault{rejection: err503}))
				newActiveNode(t, o)
				require.Error(t, a.Confirm(t.Context()))
			}
			require.ErrorIs(t, a.Append(Entry{Index: 2}), end)
			require.ErrorIs(t, a.Release(t.Context()), end)
			<-a.Done()
		})
	}
}

func TestAnIdleActiveNodeLearnsOfATakeOverFromItsNextBeat(t *testing.T) {
	simulate(t, func(t *testing.T, o *objects) {
		a := newActiveNode(t, o)
		a.store.set(away)
		newActiveNode(t, o)
		a.store.set(healthy)
		time.Sleep(heartbeatInterval)
		require.ErrorIs(t, a.Err(), ErrFenced)
	})
}

func TestDuringAnOutageAWaitEndsWithItsContext(t *testing.T) {
	simulate(t, func(t *testing.T, o *objects) {
		a := newActiveNode(t, o)
		a.store.set(away)
		a.store.takeCount()
		ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
		defer cancel()
		require.ErrorIs(t, a.Confirm(ctx), context.DeadlineExceeded)
		require.InDelta(t, time.Minute/(maxBackoff*3/4), a.store.takeCount()[methodGet], 20, "the retries back off")
		require.NoError(t, a.Err(), "an impatient reader does not end the writer")
		_, err := a.bucket.LastAudit(ctx)
		require.Error(t, err)
		require.Error(t, a.bucket.PutAudit(ctx, 1, []byte("{}\n")))
		require.ErrorIs(t, a.Release(ctx), ErrClosed)
	})
}

func TestAFullObjectDoesNotWaitForTheFlushAndTakesNoMore(t *testing.T) {
	simulate(t, func(t *testing.T, o *objects) {
		a := newActiveNode(t, o)
		a.write(1)
		began := time.Now()
		full := a.add(objectBytes - entryHeaderBytes - 1)
		small := a.add(0)
		require.NoError(t, a.WaitDurable(full, nil))
		require.Less(t, time.Since(began), testFlush/2)
		require.Equal(t, full, a.Durable().Index)
		require.NoError(t, a.WaitDurable(small, nil))
		require.Greater(t, time.Since(began), testFlush)
	})
}
