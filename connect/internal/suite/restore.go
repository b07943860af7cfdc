package suite

import (
	"errors"
	"os"
	"os/exec"
	"strconv"
	"testing"

	"github.com/stretchr/testify/require"
)

// BackupStore is an S3 server for the nodes' continuous backup.
type BackupStore struct {
	// Env has the variables that give a node the bucket and its credentials.
	Env         []string
	Stop, Start func()
}

// savedRecords is the number of records that RestoreBehind backs up. It then writes as many again, which are lost with the
// disks.
const savedRecords = 10

// RestoreBehind loses all disks after the source has read more than the backup has. It calls acknowledged before that,
// which must wait until the upstream system knows of all records. It returns the restored cluster of one node, with its
// source resumed.
func (s Source) RestoreBehind(t *testing.T, store BackupStore, acknowledged func()) *Cluster {
	c := StartCluster(t, append(store.Env, "PENSTOCK_BACKUP_LOG_EVERY=100ms")...)
	source := c.Source(s.Connector, s.Config)
	c.Apply(Map{"sources": []Map{source}, "emitters": []Map{{"name": "out", "kind": "file", "start": "earliest", "accept_warnings": []string{"local-files"}}}})
	if s.Ready != nil {
		s.Ready()
	}

	write := func(first int) {
		for n := first; n < first+savedRecords; n++ {
			require.NoError(t, s.Write([]int{n}))
		}
		c.WaitAccepted(first + savedRecords)
	}

	write(0)
	c.waitSaved()
	store.Stop()
	write(savedRecords)
	acknowledged()

	for _, node := range c.nodes {
		node.Stop()
	}
	store.Start()

	node := c.nodes["n1"]
	c.addrs = c.addrs[:1]
	node.Env = append(node.Env, "PENSTOCK_NODE_DATA_DIR="+t.TempDir())
	restore := exec.CommandContext(t.Context(), node.argv[0], append([]string{"restore", "--from-bucket"}, node.argv[2:]...)...)
	restore.Env = append(os.Environ(), node.Env...)
	out, err := restore.CombinedOutput()
	require.NoError(t, err, "%s", out)

	node.Start()
	c.waitReady()
	require.Equal(t, savedRecords, c.WaitAccepted(savedRecords).Accepted)

	resumed, err := c.Run("cluster", "resume", "--yes")
	require.NoError(t, err, resumed)
	return c
}

// waitSaved waits until the bucket has all that any node has applied.
func (c *Cluster) waitSaved() {
	var applied uint64
	for _, addr := range c.addrs {
		var node struct {
			StateHash struct{ Index uint64 } `json:"state_hash"`
		}
		(&Cluster{t: c.t, addrs: []string{addr}}).get("/v1/cluster", &node)
		applied = max(applied, node.StateHash.Index)
	}

	Eventually(c.t, "the backup", func() error {
		var status struct {
			Backup struct {
				Continuous struct {
					SavedIndex uint64 `json:"saved_index"`
				}
			}
		}
		c.get("/v1/status", &status)
		if status.Backup.Continuous.SavedIndex < applied {
			return errors.New("it is behind")
		}
		return nil
	})
}

// RequireCaughtUp checks that the source has read the lost records of RestoreBehind again, and no others.
func (s Source) RequireCaughtUp(t *testing.T, c *Cluster) {
	require.Zero(t, c.WaitAccepted(2*savedRecords).Duplicates)
	var numbers []string
	for _, data := range c.data() {
		numbers = append(numbers, strconv.Itoa(s.number(t, data)))
	}
	requireEachOnce(t, 2*savedRecords, numbers)
}
