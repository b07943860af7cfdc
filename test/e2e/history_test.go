package e2e

import (
	"fmt"
	"net/http"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"

	"penstock/client"
	"penstock/internal/testkit/systems"
	"penstock/internal/testkit/wait"
)

// Nodes that join a restored one get only the events that are still needed.
func TestEveryNodeRespondsWithTheWholeHistoryOrSaysWhatIsMissing(t *testing.T) {
	systems.Only(t)
	t.Parallel()
	old := startGroup(t, options{Size: 1, Single: true})
	c := old.client()
	_, stderr := old.run(0, fmt.Sprintf(`{"channels":[%s]}`, channelSpec("orders", "", fileEmitter("files", "out", ""))), "channel", "apply", "-f", "-")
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

	var early client.TailEvent
	_, err := joined.Client().Tail(t.Context(), "orders", client.TailOptions{Limit: 1}, func(e client.TailEvent) error { early = e; return nil })
	require.NoError(t, err)
	_, stderr = g.run(0, "", "cluster", "remove", restored.ID, "--force")
	require.Contains(t, stderr, "may hold the only copy of files that orders/files delivered")
	restored.WaitExit()
	for _, p := range g.nodes[1:] { // they have cached the entries
		p.Kill()
		p.Start()
	}
	joined.WaitReady()
	wait.For(t, "the events are gone", func() error {
		if status, response := joined.do(http.MethodGet, "/v1/channels/orders/events?from="+early.Position.String(), "", nil); status != http.StatusGone {
			return fmt.Errorf("%d %s", status, response)
		}
		return nil
	})
	events, warnings := tail(joined, "--since", "50m")
	require.Less(t, events, 200)
	require.Regexp(t, `events at the indexes \d+ to \d+ are missing`, warnings)
}
