package loop

import (
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"
)

func TestWorkersRunAllAtOnceAndKeepOnlyAFewGoroutines(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		const maxIdle = 2
		w, release := NewWorkers(maxIdle), make(chan struct{})
		var began, ended atomic.Int64

		for range 50 {
			w.Go(func() { began.Add(1); <-release })
		}
		synctest.Wait()
		require.EqualValues(t, 50, began.Load())

		close(release)
		synctest.Wait()
		require.Zero(t, w.capacity.Load())

		w.Go(func() { time.Sleep(time.Hour); ended.Add(1) })
		synctest.Wait()
		require.EqualValues(t, 1, w.capacity.Load(), "an idle goroutine took it")

		w.Close()
		require.EqualValues(t, 1, ended.Load())
	})
}

func TestALoopOverChangesMissesNoneAndRestsInBetween(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		const minInterval, maxInterval = time.Second, time.Minute
		var signal Signal
		var rounds []time.Duration
		began := time.Now()
		time.AfterFunc(5*time.Second, signal.Fire)

		for range Changes(t.Context(), minInterval, maxInterval, signal.Wait) {
			if rounds = append(rounds, time.Since(began)/time.Second); len(rounds) == 1 {
				signal.Fire()
			} else if len(rounds) == 4 {
				break
			}
		}

		// The rounds come at the start, after the rest that follows the first change, at the second change, and a minute later.
		require.Equal(t, []time.Duration{0, 1, 5, 65}, rounds)
	})
}
