package e2e

import (
	"fmt"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"

	"penstock/internal/testkit/systems"
	"penstock/internal/testkit/wait"
)

// Nodes that join a restored one first get the events that are still needed, and copy the others afterwards.
func TestEveryNodeRespondsWithTheWholeHistoryOrSaysWhatIsMissing(t *testing.T) {
	systems.Only(t)
	t.Parallel()
	old := startGroup(t, options{Size: 1, Single: true})
	c := old.client()
	_, stderr := old.run(0, fmt.Sprintf(`{"channels":[%s]}`, channelSpec("orders", "", `{"name":"files","kind":"file"}`)), "channel", "apply", "-f", "-")
	require.Contains(t, stderr, "emitter files writes the only copy of its files into one node's data directory")
	for i := range 40 {
		sendByID(t, c, "orders", batch("e", 5*i, 5))
	}
	waitDelivered(t, c, "orders")
	backup, _ := old.run(0, "", "backup", "--to", "-")
	old.nodes[0].Kill()

	g := newGroup(t, options{})
	restored, joined := g.nodes[0], g.nodes[1]
	runOnBackup(t, backup, "restore", "--from", "-", "--config", restored.Config)
	for _, p := range g.nodes {
		p.Start()
	}
	for _, p := range g.nodes[1:] {
		restored.cli("join", p.ID, "--voter")
	}
	waitApplied(t, g)
	tail := func(p *process, args ...string) (events int, warnings string) {
		out, warnings := runPenstock(t, 0, "", append([]string{"tail", "orders", "--addr", p.HTTP}, args...)...)
		return strings.Count(out, "\n"), warnings
	}
	for _, p := range g.nodes {
		for _, args := range [][]string{nil, {"--since", "50m"}} {
			events, warnings := tail(p, args...)
			require.Equal(t, 200, events, "%s %v", p.ID, args)
			require.Empty(t, warnings)
		}
		out, _ := runPenstock(t, 0, "", "explain", "e-0", "--addr", p.HTTP)
		require.Contains(t, out, "delivered", p.ID)
	}

	// Going down to two voters needs force, which would give the history up, so wait for the copy as the manual says.
	wait.For(t, "the new nodes have copied the history", func() error {
		view, err := joined.Client().Cluster(t.Context())
		if err != nil {
			return err
		}
		for _, m := range view.Members {
			if m.HistoryFrom.IsZero() || !m.SoleHistoryUntil.IsZero() {
				return fmt.Errorf("%s has history from %v, and the only copy until %v", m.ID, m.HistoryFrom, m.SoleHistoryUntil)
			}
		}
		return nil
	})
	_, stderr = g.run(0, "", "cluster", "remove", restored.ID, "--force")
	require.Contains(t, stderr, "may hold the only copy of files that orders/files delivered")
	require.NotContains(t, stderr, "history")

	restored.WaitExit()
	for _, p := range g.nodes[1:] { // they have cached the entries
		p.Kill()
		p.Start()
	}
	for _, p := range g.nodes[1:] {
		p.WaitReady()
	}

	events, warnings := tail(joined, "--since", "50m")
	require.Equal(t, 200, events)
	require.Empty(t, warnings)
}
