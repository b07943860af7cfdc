package e2e

import (
	"cmp"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"penstock/internal/client"
	"penstock/internal/systems"
)

const (
	// rollingFrom is a commit whose nodes can share a cluster with this build. PENSTOCK_ROLLING_FROM overrides it.
	rollingFrom = "4c46765"
	// stoppedFrom is a commit from before nodes proved a shared key, so only its files are compatible.
	// PENSTOCK_STOPPED_FROM overrides it.
	stoppedFrom = "058ecf7"
)

// After each restart every node leads once, so that both builds lead and follow the other.
func TestRollingUpgradeUnderLoadLosesNothing(t *testing.T) {
	systems.Only(t)
	u := startOldCluster(t, cmp.Or(os.Getenv("PENSTOCK_ROLLING_FROM"), rollingFrom))
	for _, p := range u.nodes {
		require.Zero(t, p.term(time.Minute))
		u.load.waitAcks(100, time.Minute)
		p.binary = binary
		p.start()
		p.waitReady(time.Minute)
		for _, next := range u.nodes {
			u.makeLeader(next)
			u.load.waitAcks(100, time.Minute)
		}
	}
	u.checkNothingLost()
}

// One node stops cleanly and one is killed, so that this build opens both kinds of data directory.
func TestUpgradeAfterStoppingAllNodesLosesNothing(t *testing.T) {
	systems.Only(t)
	u := startOldCluster(t, cmp.Or(os.Getenv("PENSTOCK_STOPPED_FROM"), stoppedFrom))
	require.Zero(t, u.nodes[0].term(time.Minute))
	u.load.waitAcks(100, time.Minute)
	u.nodes[1].kill()
	u.nodes[2].term(time.Minute) // its drain may fail, because there is no majority any more
	for _, p := range u.nodes {
		p.binary = binary
		p.start()
	}
	for _, p := range u.nodes {
		p.waitReady(time.Minute)
	}
	u.load.waitAcks(300, time.Minute)
	u.checkNothingLost()
}

// upgrade is a cluster with dead letters in the channel "orders", and steady load on the channel "load".
type upgrade struct {
	*buried
	load *writers
}

// startOldCluster lets the build of a commit write dead letters, delivered files, snapshots and a log after them.
func startOldCluster(t *testing.T, commit string) *upgrade {
	t.Helper()
	u := &upgrade{buried: buryIn(t, options{binary: buildCommit(t, commit)}, 10)}
	spec := channelSpec("load", "", fileEmitter("files", "out", ""))
	_, err := u.c.PutChannel(t.Context(), "load", spec, client.PutOptions{})
	require.NoError(t, err)
	waitOwned(t, u.c, "load")
	u.load = startWriters(t, "load", u.addresses(), 3, 5)
	t.Cleanup(func() { u.load.halt() })
	u.load.waitAcks(500, time.Minute)
	for _, p := range u.nodes {
		eventually(t, time.Minute, "a snapshot on "+p.id, func() error { return p.client().Snapshot(t.Context()) })
	}
	u.load.waitAcks(500, time.Minute)
	return u
}

func (u *upgrade) makeLeader(p *proc) {
	u.t.Helper()
	eventually(u.t, time.Minute, p.id+" leads", func() error {
		if u.leader() == p {
			return nil
		}
		return u.c.Transfer(u.t.Context(), p.id)
	})
}

// checkNothingLost checks events, state hashes, deliveries, remembered ids and dead letters.
func (u *upgrade) checkNothingLost() {
	t := u.t
	acked := u.load.halt()
	waitDelivered(t, u.c, "load", 2*time.Minute)
	stored := checkStored(t, u.group, "load", acked)
	delivered := deliveredFiles(t, u.group, "out")
	for id := range acked {
		require.Positive(t, delivered[id], "%s was acknowledged but not delivered", id)
	}

	sendByID(t, u.c, "orders", batch("d", 0, len(u.ids)))
	require.EqualValues(t, len(u.ids), u.ledger(u.c).Accepted, "ids that the old build accepted are duplicates")

	u.receiver.Script("it")
	eventually(t, time.Minute, "the old build's dead letters are replayed", func() error {
		result, err := u.c.Replay(t.Context(), client.ActRequest{IDs: u.ids, Reason: "upgraded"})
		if err == nil && u.ledger(u.c).Dead > 0 {
			return fmt.Errorf("results: %v", result.Counts)
		}
		return err
	})
	u.sameIDs()
	require.EqualValues(t, len(u.ids), u.ledger(u.c).Delivered)
	waitApplied(t, u.group)
	t.Logf("%d events acknowledged, %d stored", len(acked), len(stored))
}

// buildCommit builds penstock from the git history, and skips the test if the clone lacks the commit.
func buildCommit(t *testing.T, commit string) string {
	t.Helper()
	const root = "../.."
	if err := exec.Command("git", "-C", root, "cat-file", "-e", commit+"^{commit}").Run(); err != nil {
		// go test hides the reason for a skip without -v.
		fmt.Fprintf(os.Stderr, "\n!!! UPGRADE NOT TESTED: commit %s is not in this clone (git fetch --unshallow) !!!\n\n", commit)
		t.Skipf("commit %s: %v", commit, err)
	}
	dir := t.TempDir()
	archive, built := filepath.Join(dir, "source.tar"), filepath.Join(dir, "penstock")
	for _, step := range [][]string{
		{"git", "-C", root, "archive", "-o", archive, commit},
		{"tar", "-C", dir, "-xf", archive},
		{"go", "-C", dir, "build", "-buildvcs=false", "-o", built, "./cmd/penstock"},
	} {
		out, err := exec.CommandContext(t.Context(), step[0], step[1:]...).CombinedOutput()
		require.NoError(t, err, "%v: %s", step, out)
	}
	return built
}
