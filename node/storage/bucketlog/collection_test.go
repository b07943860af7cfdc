package bucketlog

import (
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"penstock/cluster"
	"penstock/wal/bucket"
)

func TestAnActiveNodeUploadsASnapshotOnlyWhenItIsReadyAndHasAReason(t *testing.T) {
	// The time from which packs may be freed, relative to now.
	const past, future = -time.Nanosecond, time.Nanosecond

	for name, c := range map[string]struct {
		status  cluster.Status
		mayFree time.Duration
		due     bool
	}{
		"nothing new":               {cluster.Status{Ready: true, Horizon: 1}, past, false},
		"a newer snapshot":          {cluster.Status{Ready: true, SnapshotIndex: 1}, future, true},
		"not ready":                 {cluster.Status{SnapshotIndex: 1}, future, false},
		"an unpacked entry is gone": {cluster.Status{Ready: true, BaseIndex: 1}, future, true},
		"packs can go":              {cluster.Status{Ready: true, Horizon: 2}, past, true},
		"packs can go, but later":   {cluster.Status{Ready: true, Horizon: 2}, future, false},
	} {
		synctest.Test(t, func(t *testing.T) {
			collection := Collection{Due: func() uint64 { return 0 }, Oldest: new(atomic.Uint64), collector: &bucket.Collector{}, mayFree: time.Now().Add(c.mayFree)}
			require.Equal(t, c.due, collection.snapshotDue(c.status), name)
		})
	}
}
