package e2e

import (
	"cmp"
	"fmt"
	"net/http"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"penstock/client"
	"penstock/client/apitype"
	"penstock/internal/testkit/systems"
)

const (
	// lastRelease is the commit of the last release. PENSTOCK_MIXED_WITH overrides it.
	lastRelease      = "6cb4739"
	lastReleaseLevel = 4

	// oldRelease lacks some keys of a spec. PENSTOCK_ROLLING_FROM overrides it.
	oldRelease      = "4c46765"
	oldReleaseLevel = 2
	// newKey and newValue are webhook settings above that feature level.
	newKey   = `"url":"https://127.0.0.1:1/","tls":{"ca":"${env:PENSTOCK_SECRET_CA}"}`
	newValue = `"url":"https://127.0.0.1:1/${env:PENSTOCK_SECRET_PATH}"`

	// stoppedFrom is a commit from before nodes proved a shared key, so only its files are compatible.
	// PENSTOCK_STOPPED_FROM overrides it.
	stoppedFrom = "058ecf7"
)

// Every node leads a mixed cluster with each binary: on the way up, or on the way back while the level is held.
func TestRollingUpgradeUnderLoadLosesNothing(t *testing.T) {
	systems.Only(t)
	u := startOldCluster(t, cmp.Or(os.Getenv("PENSTOCK_ROLLING_FROM"), oldRelease))
	old := u.opts.binary
	n1, n2, n3 := u.nodes[0], u.nodes[1], u.nodes[2]

	u.restart(n1, binary)
	u.leadInTurnAtOldLevel()
	u.restart(n2, binary)
	u.leadInTurnAtOldLevel()
	u.checkLeaderRefusesForOldNode(n3)

	t.Log("all nodes are upgraded, and one holds the level")
	u.restart(n3, binary, fmt.Sprint("PENSTOCK_CLUSTER_MAX_FEATURE_LEVEL=", oldReleaseLevel))
	u.leadInTurnAtOldLevel()

	t.Log("one node goes back, with files that this build wrote")
	u.snapshot(n1)
	u.restart(n1, old)
	u.restart(n3, binary)
	u.leadInTurnAtOldLevel()

	t.Log("the level rises after the last upgrade")
	u.restart(n1, binary)
	for _, p := range u.nodes {
		eventually(t, time.Minute, p.id+" accepts the new key", func() error {
			if status, answer := p.putWebhook(newKey); status >= 300 {
				return fmt.Errorf("%d %s", status, answer)
			}
			return nil
		})
		require.Greater(t, p.metric("penstock_fsm_feature_level"), float64(oldReleaseLevel))
	}
	u.checkOldNodeCannotJoin()

	t.Log("going back now fails, and does no harm")
	require.Zero(t, n2.term(time.Minute))
	n2.binary = old
	n2.start()
	require.Equal(t, 13, n2.exit(time.Minute))
	n2.binary = binary
	n2.start()
	n2.waitReady(time.Minute)
	u.checkNothingLost()
}

func (u *upgrade) restart(p *process, binary string, env ...string) {
	require.Zero(u.t, p.term(time.Minute))
	u.load.waitAcks(100, time.Minute)
	p.binary, u.opts.env = binary, env
	p.start()
	p.waitReady(time.Minute)
}

func (u *upgrade) snapshot(p *process) {
	eventually(u.t, time.Minute, "a snapshot on "+p.id, func() error { return p.client().Snapshot(u.t.Context()) })
}

func (p *process) putWebhook(fields string) (status int, answer string) {
	spec := channelSpec("new", "", `{"name":"e","kind":"webhook","webhook":{`+fields+`}}`)
	return p.do(http.MethodPut, "/v1/channels/new", "application/json", spec)
}

// leadInTurnAtOldLevel checks that every node refuses the new key, whichever node leads.
func (u *upgrade) leadInTurnAtOldLevel() {
	for _, leader := range u.nodes {
		u.makeLeader(leader)
		u.load.waitAcks(100, time.Minute)
		for _, p := range u.nodes {
			if p.binary != binary {
				u.checkRefused(p, newKey, "tls") // an unknown key for the old release
				continue
			}
			u.checkRefused(p, newKey, "webhook.tls needs feature level")
			u.checkRefused(p, newValue, "webhook.url needs feature level")
			require.EqualValues(u.t, oldReleaseLevel, p.metric("penstock_fsm_feature_level"))
		}
	}
	u.checkSameHashes()
}

func (u *upgrade) checkRefused(p *process, fields, reason string) {
	eventually(u.t, time.Minute, p.id+" refuses "+fields, func() error {
		status, answer := p.putWebhook(fields)
		if status >= 500 { // an election
			return fmt.Errorf("%d %s", status, answer)
		}
		require.GreaterOrEqual(u.t, status, 400, answer)
		require.Contains(u.t, answer, reason)
		return nil
	})
}

// checkLeaderRefusesForOldNode sends a value that the only old node does not recognize as new, and so forwards.
func (u *upgrade) checkLeaderRefusesForOldNode(old *process) {
	eventually(u.t, time.Minute, "the leader refuses the new value", func() error {
		u.makeLeader(u.nodes[0])
		status, answer := old.putWebhook(newValue)
		if strings.Contains(answer, "webhook.url needs feature level") {
			return nil
		}
		old.do(http.MethodDelete, "/v1/channels/new", "", nil) // the old node may have won an election
		return fmt.Errorf("%d %s", status, answer)
	})
}

// checkSameHashes compares the states of the running versions at one index. The load pauses for that.
func (u *upgrade) checkSameHashes() {
	u.load.pause.Lock()
	defer u.load.pause.Unlock()
	waitApplied(u.t, u.group)
}

func (u *upgrade) checkOldNodeCannotJoin() {
	n4 := u.add("n4") // runs the old release
	n4.start()
	eventually(u.t, time.Minute, "the old node is refused for its level", func() error {
		err := u.c.SetMember(u.t.Context(), "n4", "nonvoter")
		require.Error(u.t, err)
		if strings.Contains(err.Error(), "node n4 allows at most") {
			return nil
		}
		return err
	})
	n4.kill()
	u.nodes = u.nodes[:3]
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
		u.snapshot(p)
	}
	u.load.waitAcks(500, time.Minute)
	return u
}

func (u *upgrade) makeLeader(p *process) {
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
		result, err := u.c.Replay(t.Context(), apitype.ActRequest{IDs: u.ids, Reason: "upgraded"})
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
		t.Skipf("commit %s is not in this clone (git fetch --unshallow): %v", commit, err)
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
