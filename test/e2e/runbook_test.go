package e2e

import (
	"slices"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"

	"penstock/client"
	"penstock/internal/testkit/systems"
)

// recoverFromFirstNode recovers the stopped cluster from its first node, and replaces the other two with new ones.
func (g *group) recoverFromFirstNode() {
	survivor := g.nodes[0]
	for _, p := range slices.Clone(g.nodes[1:]) {
		g.leave(p)
	}

	survivor.WriteConfig([]string{survivor.Gossip})
	runPenstock(g.t, 0, "", "cluster", "recover", "--config", survivor.Config, "--yes", "--reason", "the runbook says so")
	survivor.Start()
	survivor.WaitReady()

	for _, name := range []string{"n4", "n5"} {
		p := g.layout(name)
		p.WriteConfig([]string{survivor.Gossip})
		g.nodes = append(g.nodes, p)
		p.Start()
		survivor.cli("join", name, "--voter")
		p.WaitReady()
	}
}

func (g *group) terminateAll() {
	for _, p := range g.nodes {
		p.Terminate()
	}
}

// mentions reports whether one of the manual's steps has these words.
func mentions(steps []string, words string) bool {
	return strings.Contains(strings.Join(strings.Fields(strings.Join(steps, " ")), " "), words)
}

// countEventsOf returns how many different events of a writer have arrived.
func (r *receiver) countEventsOf(writer string) int {
	events := map[string]bool{}
	for _, request := range r.all() {
		if body := string(request.body); strings.Contains(body, `"writer":"`+writer+`"`) {
			events[body] = true
		}
	}
	return len(events)
}

func TestTheStepsAfterLostEntriesDeliverTheEventsThatArriveMeanwhile(t *testing.T) {
	systems.Only(t)
	t.Parallel()
	ctx, g, hook := t.Context(), startGroup(t, options{}), startReceiver(t)
	put := func(opts client.PutOptions, emitters ...string) {
		_, err := g.client().PutChannel(ctx, "orders", channelSpec("orders", "", emitters...), opts)
		require.NoError(t, err)
	}

	// The only surviving disk has lost an entry in the middle of a backlog.
	put(client.PutOptions{}, webhookEmitter("hook", hook.url(), ""))
	g.run(0, "", "emitter", "pause", "orders/hook", "--reason", "build a backlog")
	for n := range 20 {
		sendByID(t, g.client(), "orders", batch("backlog", 10*n, 10))
	}
	g.terminateAll()
	flipEntry(t, g.nodes[0], 0)
	g.recoverFromFirstNode()
	g.run(0, "", "emitter", "resume", "orders/hook")

	// Producers keep sending after the events have been saved, and while the emitter is gone.
	saved, _ := g.run(0, "", "tail", "orders", "--output", "json")
	require.Equal(t, 190, strings.Count(saved, "\n"))

	sendByID(t, g.client(), "orders", batch("meanwhile", 0, 10))
	put(client.PutOptions{Discard: true})
	sendByID(t, g.client(), "orders", batch("meanwhile", 10, 10))
	put(client.PutOptions{}, webhookEmitter("hook", hook.url(), `"start":"latest"`))

	// The replay exits with 1, because the lost events are gone.
	if mentions(numberedSteps(t, "../../docs/reference/backups.md", "### Restart an emitter after lost entries"), "[replay]") {
		g.run(1, "", "replay", "orders/hook", "--since", "1h", "--yes", "--wait")
	}
	waitDelivered(t, g.client(), "orders")
	require.Equal(t, 20, hook.countEventsOf("meanwhile"))
}
