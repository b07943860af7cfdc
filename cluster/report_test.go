package cluster

import (
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"penstock/cluster/datadir"
	"penstock/cluster/uid"
)

// TestALaterLeaderThatKnowsLessDoesNotLowerWhatIsRememberedOfANode: it tells all what it heard before it led, in its first answers.
func TestALaterLeaderThatKnowsLessDoesNotLowerWhatIsRememberedOfANode(t *testing.T) {
	now := time.Now()
	heard := func(index, term uint64, age time.Duration) report {
		return report{Self: peerInfo{ID: "n4", LastIndex: index, LastTerm: term}, heard: now.Add(-age)}
	}
	node := func(t *testing.T) *Cluster {
		bk, err := openBook(datadir.OnDisk(t.TempDir()), "n1", true, nil, nil)
		require.NoError(t, err)
		require.NoError(t, bk.learn(peerInfo{ID: "n4", Directory: uid.ID{1}}))
		return &Cluster{cfg: Config{NodeID: "n1"}, book: bk}
	}
	end := func(c *Cluster) [2]uint64 {
		p, ok := c.book.get("n4")
		require.True(t, ok)
		return [2]uint64{p.LastIndex, p.LastTerm}
	}
	t.Run("in this process", func(t *testing.T) {
		c := node(t)
		c.hearsay(heard(1000, 3, time.Second))
		c.hearsay(heard(900, 2, 2*time.Second))
		require.Equal(t, [2]uint64{1000, 3}, end(c))
		r, _ := c.table.get("n4")
		require.Equal(t, uint64(1000), r.Self.LastIndex)
		c.hearsay(heard(990, 4, 0))
		require.Equal(t, [2]uint64{990, 4}, end(c), "a later leader cut its end off")
	})
	t.Run("from before this process", func(t *testing.T) {
		c := node(t)
		c.book.progress("n4", 1000, 3)
		c.hearsay(heard(900, 3, time.Minute))
		require.Equal(t, [2]uint64{1000, 3}, end(c))
		c.hearsay(heard(1001, 3, 0))
		require.Equal(t, [2]uint64{1001, 3}, end(c))
	})
	t.Run("another disk is another log", func(t *testing.T) {
		c := node(t)
		c.book.progress("n4", 1000, 3)
		require.NoError(t, c.book.learn(peerInfo{ID: "n4", Directory: uid.ID{2}}))
		require.Equal(t, [2]uint64{0, 0}, end(c))
	})
}
