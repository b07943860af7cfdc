package e2e

import (
	"encoding/json"
	"fmt"
	"maps"
	"net/http"
	"testing"

	"github.com/stretchr/testify/require"

	"penstock/client"
	"penstock/client/apitype"
	"penstock/internal/testkit/systems"
	"penstock/internal/testkit/wait"
)

type backupReport struct {
	Index        uint64
	StateHash    string `json:"state_hash"`
	ClusterID    string `json:"cluster_id"`
	NewClusterID string `json:"new_cluster_id"`
	Held         bool
}

func runOnBackup(t *testing.T, backup string, args ...string) (r backupReport) {
	t.Helper()
	out, _ := runPenstock(t, 0, backup, append(args, "-o", "json")...)
	require.NoError(t, json.Unmarshal([]byte(out), &r))
	return r
}

// The backup comes from a follower under load. In the end the restored node is killed, so the two nodes that joined
// it must have received every payload.
func TestBackupUnderLoadIsRestoredIntoAFreshCluster(t *testing.T) {
	systems.Only(t)
	t.Parallel()
	ctx, old, hook := t.Context(), startGroup(t, options{SegmentBytes: "1MiB", SnapshotBytes: "1MiB"}), startReceiver(t)
	c := old.client()
	for name, emitter := range map[string]string{
		"orders":   fileEmitter("files", "out", `"batch":{"events":50,"bytes":"1MiB","linger":"100ms"}`),
		"rejected": webhookEmitter("hook", hook.url(), `"dead_letter":{"max_retries":0}`),
	} {
		_, err := c.PutChannel(ctx, name, channelSpec(name, "", emitter), client.PutOptions{})
		require.NoError(t, err)
	}
	require.NoError(t, c.PauseEmitter(ctx, "orders", "files", "build a backlog"))
	hook.respondWith(http.StatusBadRequest)
	sendByID(t, c, "rejected", batch("dead", 0, 1))
	waitDelivered(t, c, "rejected")
	hook.respondWith(http.StatusOK)

	w := startWriters(t, "orders", old.addresses(), 4, 5)
	w.waitAcks(1000)
	w.mu.Lock()
	acked := maps.Clone(w.mu.acked)
	w.mu.Unlock()
	backup, _ := runPenstock(t, 0, "", "backup", "--to", "-", "--addr", old.follower().HTTP, "--reason", "drill")
	w.waitAcks(100)
	w.halt()
	verified := runOnBackup(t, backup, "backup", "verify", "-")
	require.Contains(t, audited(t, c, "cluster.backup")[0].Detail, verified.StateHash)
	for _, p := range old.nodes {
		p.Kill()
	}

	fresh := newGroup(t, options{SegmentBytes: "1MiB"})
	first := fresh.nodes[0]
	runPenstock(t, 3, backup[:len(backup)-1], "restore", "--from", "-", "--config", first.Config)
	restored := runOnBackup(t, backup, "restore", "--from", "-", "--config", first.Config)
	require.Equal(t, verified.StateHash, restored.StateHash)
	require.NotEqual(t, verified.ClusterID, restored.NewClusterID)
	require.True(t, restored.Held)
	for _, p := range fresh.nodes {
		p.Start()
	}
	for _, p := range fresh.nodes[1:] {
		first.cli("join", p.ID, "--voter")
	}
	waitApplied(t, fresh)
	first.Kill()
	fresh.leave(first)

	c = fresh.client()
	wait.For(t, "resume", func() error { return c.ResumeEmitter(ctx, "orders", "files", "") })
	require.True(t, clusterOf(t, fresh.nodes[0]).Held, "the hold outlasts the node that was restored")
	fresh.nodes[0].resumeCluster()
	waitDelivered(t, c, "orders")
	delivered := deliveredFiles(t, fresh, "out")
	for id := range acked {
		require.Equal(t, 1, delivered[id], id)
	}
	attempts := hook.count()
	wait.For(t, "the replay of the dead letter", func() error {
		open, err := c.DeadLetters(ctx, client.DeadLetterFilter{})
		if err != nil || len(open) == 0 {
			return err
		}
		result, err := c.Replay(ctx, apitype.ActionRequest{IDs: []string{open[0].ID}})
		return fmt.Errorf("replay: %+v, %v", result, err)
	})
	require.Greater(t, hook.count(), attempts)
	require.Equal(t, hook.all()[0].body, hook.all()[attempts].body)
}
