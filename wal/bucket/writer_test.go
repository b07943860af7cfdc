package bucket

import (
	"testing"
	"time"

	"github.com/stretchr/testify/require"
)

func TestALostAnswerOrAConflictDoesNotFenceTheWriter(t *testing.T) {
	simulate(t, func(t *testing.T, o *objects) {
		a := newHolder(t, o)
		for _, f := range []fault{{answerLost: true}, {refusal: err409}, {refusal: ErrRefused}, {delay: 30 * time.Second}} {
			a.store.set(only(methodPut, "", f))
			index := a.add(0)
			time.Sleep(2 * beatEvery)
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
		a := newHolder(t, o)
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
		a := newHolder(t, o)
		began := time.Now()
		a.write(1)
		require.Equal(t, healthy("", "").delay, time.Since(began))
	})
}

func TestRequestsOfAnIdleHour(t *testing.T) {
	simulate(t, func(t *testing.T, o *objects) {
		holder, standby := newHolder(t, o), newProcess(t, o)
		go standby.takeOver(t.Context())
		time.Sleep(5 * time.Second)
		holder.store.takeCount()
		standby.store.takeCount()
		time.Sleep(time.Hour)
		require.Equal(t, map[string]int{methodPut: 1800}, holder.store.takeCount())
		polls := standby.store.takeCount()
		require.Len(t, polls, 1)
		require.InDelta(t, 14_000, polls[methodGet], 400)
		require.InDelta(t, 6.48, holder.bucket.metrics.monthlyDollars(), 0.05)
		require.InDelta(t, 4, standby.follower.bucket.metrics.monthlyDollars(), 0.15)
	})
}

func TestRequestsFollowTimeAndNotEntries(t *testing.T) {
	for _, perSecond := range []int{100, 10_000} {
		simulate(t, func(t *testing.T, o *objects) {
			a := newHolder(t, o)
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
