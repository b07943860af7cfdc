package e2e

import (
	"context"
	"encoding/json"
	"fmt"
	"maps"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"

	"penstock/client"
	"penstock/internal/testkit/systems"
	"penstock/internal/testkit/testcluster"
	"penstock/internal/testkit/wait"
)

// recovered holds the fields that the tests read from the report of penstock cluster recover.
type recovered struct {
	LastIndex uint64 `json:"last_index"`
	State     uint64 `json:"state_index"`
	CutAt     uint64 `json:"cut_at"`
	Holes     []struct{ First, Last uint64 }
	Voters    []string
	MayLose   []string `json:"may_lose"`
	Old       string   `json:"old_cluster_id"`
	New       string   `json:"new_cluster_id"`
	Reason    string
}

// keeps reports whether the payload at an index survives the recovery.
func (r recovered) keeps(index uint64) bool {
	for _, h := range r.Holes {
		if index >= h.First && index <= h.Last {
			return false
		}
	}
	return index <= r.LastIndex && (r.CutAt == 0 || index < r.CutAt)
}

// Two of three disks are lost. The third node was killed under load, and its log is damaged. Damage below its state
// loses only the payloads of those entries, and no delivery waits for them. Damage above its state cuts the log. A torn
// end is skipped. If only the start of the log remains, recover exits with code 3. The report names the case before any
// change. The recovered node shows exactly the reported events, delivers, and accepts two new nodes.
func TestRecoverOfADamagedLog(t *testing.T) {
	systems.Only(t)
	t.Parallel()
	g := startGroup(t, options{SegmentBytes: "1MiB"})
	ctx, c := context.Background(), g.client()
	_, err := c.PutChannel(ctx, "kept", channelSpec("kept", "", fileEmitter("files", "out", `"batch":{"events":50,"bytes":"1MiB","linger":"100ms"}`)), client.PutOptions{})
	require.NoError(t, err)
	survivor := g.follower()
	w := startWriters(t, "kept", g.addresses(), 4, 5)
	sealedUnderLoad(t, g, w)
	wait.For(t, "a sealed segment that is not the first", func() error {
		if n := len(segments(t, survivor)); n < 5 { // one is active, and one may be a spare
			return fmt.Errorf("%d segments", n)
		}
		return nil
	})
	require.Equal(t, 0, survivor.Terminate(), "the node's state now matches its log")
	below := segments(t, survivor)[1]
	survivor.Start()
	survivor.WaitReady()
	sealed := len(segments(t, survivor))
	wait.For(t, "segments above the state", func() error {
		if n := len(segments(t, survivor)); n < sealed+2 {
			return fmt.Errorf("%d segments, %d before", n, sealed)
		}
		return nil
	})
	survivor.Kill()
	w.halt()
	rest := slices.DeleteFunc(slices.Clone(g.nodes), func(p *process) bool { return p == survivor })
	waitApplied(t, &group{t: t, cluster: g.cluster, nodes: rest})
	before := tailAll(t, rest[0], "kept") // the survivor followed: its log begins as theirs do
	for _, p := range rest {
		p.Kill()
		require.NoError(t, os.RemoveAll(p.DataDir))
		g.leave(p)
	}
	survivor.WriteConfig([]string{survivor.Gossip})
	kept := survivor.DataDir + ".kept"
	require.NoError(t, os.CopyFS(kept, os.DirFS(survivor.DataDir)))

	tear := func() {
		path, from, end := lastBatch(t, survivor)
		overwriteWith(t, path, from+600, make([]byte, end-from-600))
	}
	for name, damage := range map[string]func(){
		"a sealed segment below the state, and a torn end": func() { flipEntryIn(t, survivor, below); tear() },
		"a segment file below the state lost":              func() { require.NoError(t, os.Remove(below)) },
		"a sealed segment above the state": func() {
			paths := segments(t, survivor)
			newestSealed := paths[len(paths)-2]
			flipEntryIn(t, survivor, newestSealed)
		},
		"a torn end": tear,
	} {
		t.Run(name, func(t *testing.T) {
			require.NoError(t, os.RemoveAll(survivor.DataDir))
			require.NoError(t, os.CopyFS(survivor.DataDir, os.DirFS(kept)))
			damage()
			r := recoverNode(t, survivor)
			require.Equal(t, strings.Contains(name, "below"), len(r.Holes) > 0, "%+v", r)
			// The log's mark follows a write within a second. If it covers the torn end, that counts as damage, and the
			// last batch is cut.
			cut := r.CutAt > 0 && r.LastIndex-r.CutAt > 64
			require.Equal(t, strings.Contains(name, "above"), cut, "%+v", r)
			comesBack(t, survivor, r, before)
		})
	}
	t.Run("so many segment files lost that nobody can put the rest together", func(t *testing.T) {
		require.NoError(t, os.RemoveAll(survivor.DataDir))
		require.NoError(t, os.CopyFS(survivor.DataDir, os.DirFS(kept)))
		for _, path := range segments(t, survivor)[1:] {
			require.NoError(t, os.Remove(path))
		}
		identity, err := os.ReadFile(filepath.Join(survivor.DataDir, "identity"))
		require.NoError(t, err)
		for _, more := range [][]string{nil, {"--yes", "--reason", "in vain"}} {
			_, stderr := runPenstock(t, 3, "", append([]string{"cluster", "recover", "--config", survivor.Config}, more...)...)
			require.Contains(t, stderr, "missing-segment")
			require.Contains(t, stderr, survivor.DataDir)
		}
		after, err := os.ReadFile(filepath.Join(survivor.DataDir, "identity"))
		require.NoError(t, err)
		require.Equal(t, identity, after, "nothing was changed")
		require.Empty(t, reports(t, survivor))
	})
}

func reports(t *testing.T, p *process) []string {
	t.Helper()
	list, err := filepath.Glob(filepath.Join(p.DataDir, "recovered-*.json"))
	require.NoError(t, err)
	return list
}

// recoverNode does a dry run and then the recovery. It returns the report, which must match the dry run's.
func recoverNode(t *testing.T, p *process) (r recovered) {
	t.Helper()
	stdout, stderr := runPenstock(t, 1, "", "--output", "json", "cluster", "recover", "--config", p.Config)
	require.Contains(t, stderr, "nothing was changed")
	var plan recovered
	require.NoError(t, json.Unmarshal([]byte(stdout), &plan))
	require.Empty(t, plan.New)
	require.Empty(t, reports(t, p))
	runPenstock(t, 0, "", "cluster", "recover", "--config", p.Config, "--yes", "--no-pause", "--reason", "two disks burnt")
	list := reports(t, p)
	require.Len(t, list, 1)
	b, err := os.ReadFile(list[0])
	require.NoError(t, err)
	require.NoError(t, json.Unmarshal(b, &r))
	require.Equal(t, plan.LastIndex, r.LastIndex)
	require.Equal(t, plan.State, r.State)
	require.Equal(t, plan.CutAt, r.CutAt)
	require.Equal(t, plan.Holes, r.Holes)
	require.Equal(t, plan.Voters, r.Voters)
	require.Equal(t, plan.MayLose, r.MayLose)
	require.Equal(t, "two disks burnt", r.Reason)
	require.NotEqual(t, r.Old, r.New)
	require.Equal(t, []string{"n1", "n2", "n3"}, r.Voters)
	said := strings.Join(r.MayLose, "\n")
	for _, h := range r.Holes {
		require.LessOrEqual(t, h.Last, r.State)
		require.Contains(t, said, fmt.Sprintf("Entries %d to %d of this node's log are damaged", h.First, h.Last))
	}
	if r.CutAt > 0 {
		require.Greater(t, r.CutAt, r.State)
		require.Contains(t, said, fmt.Sprintf("damaged at %d, above its state: it is cut there", r.CutAt))
	}
	t.Logf("state %d, last %d, cut at %d, holes %v", r.State, r.LastIndex, r.CutAt, r.Holes)
	return r
}

// comesBack starts the recovered node. It must show exactly the old events that the report keeps, and resume delivery.
// New nodes must join and reach the same state.
func comesBack(t *testing.T, p *process, r recovered, before []stored) {
	t.Helper()
	g := &group{t: t, cluster: p.g.cluster, nodes: []*process{p}}
	defer func() {
		for _, n := range g.nodes {
			n.Kill()
			if n != p && p.g.t.Failed() {
				t.Logf("--- log of %s\n%s", n.ID, testcluster.Tail(n.Log, 6000))
			}
		}
	}()
	p.Start()
	p.WaitReady()
	require.Equal(t, []string{p.ID}, p.voters())
	shown, want := map[string]bool{}, map[string]bool{}
	for _, s := range tailAll(t, p, "kept") {
		shown[s.id] = true
	}
	for _, s := range before {
		if r.keeps(s.pos.Index) {
			want[s.id] = true
		}
	}
	t.Logf("%d of %d events are left", len(want), len(before))
	require.True(t, maps.Equal(want, shown), "%d are to be left, %d are shown", len(want), len(shown))
	require.NoDirExists(t, filepath.Join(p.DataDir, "wal-new"))
	damaged, err := filepath.Glob(filepath.Join(p.DataDir, "wal-damaged-*"))
	require.NoError(t, err)
	require.Equal(t, len(r.Holes) > 0, len(damaged) == 1, "a log with holes is kept apart")
	require.Equal(t, "two disks burnt", audited(t, p.Client(), "cluster.recover")[0].Reason)

	sendByID(t, p.Client(), "kept", batch("later", 0, 20))
	for _, name := range []string{"n4", "n5"} {
		// Each recovery founds another cluster, so a node must not find the files that it had in an earlier subtest.
		n := g.layout(name)
		n.DataDir = filepath.Join(t.TempDir(), name)
		n.DeadLetterDir = n.DataDir + "-dlq"
		n.Log = n.DataDir + ".log"
		n.WriteConfig([]string{p.Gossip})
		g.nodes = append(g.nodes, n)
		n.Start()
		p.cli("join", name, "--voter")
		n.WaitReady()
	}
	sendByID(t, g.client(), "kept", batch("latest", 0, 20))
	wait.For(t, "the remaining events are delivered", func() error {
		l, err := g.client().Ledger(context.Background(), "kept")
		if err != nil {
			return err
		}
		checkBalanced(t, l)
		if e := l.Emitters[0]; e.Delivered+e.Dead+e.Poison != e.Accepted {
			return fmt.Errorf("%+v", e)
		}
		return nil
	})
	waitApplied(t, g) // the new nodes have the effects of the lost entries
}
