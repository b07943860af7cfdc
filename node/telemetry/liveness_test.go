package telemetry

import (
	"context"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"penstock/cluster"
)

// A hanging probe is not progress. Nor is a state that stalls while commands wait. An idle node makes progress, and so
// does a lagging node that advances.
func TestProgressNeedsAResponseAndAnAdvancingState(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var s cluster.Status
		hang := make(chan struct{})
		close(hang)
		p := NewLiveness(func() cluster.Status { <-hang; return s })
		check := func() error {
			ctx, cancel := context.WithTimeout(context.Background(), 5*time.Second)
			defer cancel()
			return p.Check(ctx)
		}
		minutes := func(n int, each func()) (err error) {
			for range n * 6 {
				each()
				if err = check(); err != nil {
					return err
				}
				time.Sleep(10 * time.Second)
			}
			return nil
		}
		s = cluster.Status{CommitIndex: 7, AppliedIndex: 7}
		require.NoError(t, minutes(10, func() {}), "idle")
		require.NoError(t, minutes(10, func() { s.CommitIndex += 9 }), "the committed entries are not known to be commands")
		s.Behind = true
		require.NoError(t, minutes(10, func() { s.CommitIndex += 9; s.AppliedIndex++ }), "the node lags but advances")
		require.NoError(t, minutes(10, func() { s.HandedIndex++ }), "a starting node skips entries that the state already has")
		require.ErrorContains(t, minutes(6, func() { s.CommitIndex++ }), "stuck at index")
		s.Behind = false
		require.NoError(t, check(), "it has caught up")
		s.Behind = true
		require.NoError(t, minutes(5, func() {}), "five minutes are not too long")

		hang = make(chan struct{})
		for range 3 {
			require.ErrorIs(t, check(), context.DeadlineExceeded)
		}
		s.Behind = false
		close(hang)
		synctest.Wait()
		require.NoError(t, check())
	})
}
