package e2e

import (
	"bytes"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/hashicorp/raft"
	"github.com/stretchr/testify/require"

	"penstock/client"
	"penstock/fsm"
	"penstock/fsm/checkpoint"
	fsmcommand "penstock/fsm/command"
	"penstock/internal/testkit/systems"
	"penstock/internal/testkit/testcluster"
	"penstock/internal/testkit/wait"
	"penstock/internal/vfs"
	"penstock/wal"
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
	survivor.resumeCluster()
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

// countKeptOf returns how many events of a writer a destination keeps if it drops every batch id that it has seen before.
func (r *receiver) countKeptOf(writer string) int {
	seen, events := map[string]bool{}, map[string]bool{}
	for _, request := range r.all() {
		id, body := request.header.Get("Penstock-Compaction-Id"), string(request.body)
		if !seen[id] && strings.Contains(body, `"writer":"`+writer+`"`) {
			events[body] = true
		}
		seen[id] = true
	}
	return len(events)
}

func TestTheStepsForElectedInDoubtDeliverTheEventsThatWerePending(t *testing.T) {
	systems.Only(t)
	t.Parallel()
	ctx, g, hook := t.Context(), startGroup(t, options{}), startReceiver(t)
	emitter := webhookEmitter("hook", hook.url(), `"idempotent_by":"compaction-id"`)
	_, err := g.client().PutChannel(ctx, "orders", channelSpec("orders", "", emitter), client.PutOptions{})
	require.NoError(t, err)

	const events = 40
	sendSingly := func(writer string) {
		c := g.client()
		for n := range events {
			sendByID(t, c, "orders", batch(writer, n, 1))
		}
	}

	// All disks lose some delivered events, along with the record of how long their logs were.
	g.terminateAll()
	for _, p := range g.nodes {
		require.NoError(t, os.CopyFS(p.DataDir+".old", os.DirFS(p.DataDir)))
	}
	g.cluster.StartAll()
	sendSingly("lost")
	waitDelivered(t, g.client(), "orders")

	g.terminateAll()
	for _, p := range g.nodes {
		require.NoError(t, os.RemoveAll(p.DataDir))
		require.NoError(t, os.Rename(p.DataDir+".old", p.DataDir))
		require.NoError(t, os.Remove(filepath.Join(p.DataDir, "wal", "mark")))
	}
	g.cluster.StartAll()

	// New events take their positions, and are still pending when the cluster is recovered.
	g.run(0, "", "emitter", "pause", "orders/hook", "--reason", "the destination drops events")
	sendSingly("new")

	alarm := regexp.MustCompile(`ALARM: too many voters are in doubt.*"last":(\d+)`).FindStringSubmatch(testcluster.Tail(g.leader().Log, 1<<20))
	require.NotNil(t, alarm)
	g.terminateAll()
	g.recoverFromFirstNode()

	deliverBacklog := func() {
		g.run(0, "", "emitter", "resume", "orders/hook")
		waitDelivered(t, g.client(), "orders")
	}
	if mentions(numberedSteps(t, "../../docs/operate/runbook.md", "### elected-in-doubt"), "Once an emitter has delivered") {
		deliverBacklog()
	}
	g.run(0, "", "replay", "orders/hook", "--from-index", alarm[1], "--yes")
	deliverBacklog()

	wait.Until(t, time.Minute, func() bool {
		jobs, _ := g.run(0, "", "job", "list")
		return strings.Contains(jobs, " done ")
	}, "the replay has not finished")
	require.Equal(t, events, hook.countKeptOf("new"))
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
	if mentions(numberedSteps(t, "../../docs/operate/recover.md", "### Restart an emitter after lost entries"), "[replay]") {
		g.run(1, "", "replay", "orders/hook", "--since", "1h", "--yes", "--wait")
	}
	waitDelivered(t, g.client(), "orders")
	require.Equal(t, 20, hook.countEventsOf("meanwhile"))
}

func TestTheStepsForADamagedLogLetNewNodesJoinIfNoNodeHasTheEntry(t *testing.T) {
	systems.Only(t)
	t.Parallel()
	g := startGroup(t, options{})
	_, err := g.client().PutChannel(t.Context(), "orders", channelSpec("orders", "", webhookEmitter("hook", startReceiver(t).url(), "")), client.PutOptions{})
	require.NoError(t, err)
	g.run(0, "", "emitter", "pause", "orders/hook", "--reason", "build a backlog")
	for n := range 20 {
		sendByID(t, g.client(), "orders", batch("backlog", 10*n, 10))
	}

	// A snapshot covers the entry that every node loses, so they start with a hole in their logs.
	waitApplied(t, g)
	for _, p := range g.nodes {
		status, response := p.post("/v1/cluster/snapshot", "", nil)
		require.Equal(t, 200, status, response)
	}
	g.terminateAll()
	lost := uint64(0)
	for _, p := range g.nodes {
		lost = flipEntry(t, p, lost)
	}
	g.cluster.StartAll()

	g.terminateAll()
	g.recoverFromFirstNode()
	waitApplied(t, g)
	for _, p := range g.nodes {
		events, _ := runPenstock(t, 0, "", "tail", "orders", "--output", "json", "--addr", p.HTTP)
		require.Equal(t, 190, strings.Count(events, "\n"), p.ID)
	}
}

// The manual has the operator rewind each consumer that had read past the LAST that the recovery prints.
func TestTheStepsForALostMajorityRewindAConsumerToWhereTheLogIsCut(t *testing.T) {
	systems.Only(t)
	t.Parallel()
	g := startGroup(t, options{})
	_, err := g.client().PutChannel(t.Context(), "orders", channelSpec("orders", ""), client.PutOptions{})
	require.NoError(t, err)
	send := func(writer string, requests int) {
		c := g.client()
		for n := range requests {
			sendByID(t, c, "orders", batch(writer, 10*n, 10))
		}
	}

	// The survivor has no saved state that covers its damaged entry, so the recovery cuts the log there.
	send("old", 20)
	waitApplied(t, g)
	g.terminateAll()
	survivor := g.nodes[0]
	require.NoError(t, os.Remove(filepath.Join(survivor.DataDir, "fsm.db")))
	require.NoError(t, os.RemoveAll(filepath.Join(survivor.DataDir, "snapshots")))
	flipEntry(t, survivor, 0)

	plan, _ := runPenstock(t, 1, "", "cluster", "recover", "--config", survivor.Config)
	require.Contains(t, plan, "it is cut there")
	last := regexp.MustCompile(`log LAST: +(\d+)`).FindStringSubmatch(plan)
	require.NotNil(t, last, plan)

	survivor.WriteConfig([]string{survivor.Gossip})
	runPenstock(t, 0, "", "cluster", "recover", "--config", survivor.Config, "--yes", "--reason", "two disks lost")
	for _, p := range slices.Clone(g.nodes[1:]) {
		g.leave(p)
	}
	survivor.Start()
	survivor.WaitReady()
	survivor.resumeCluster()
	send("new", 20)

	events, _ := g.run(0, "", "tail", "orders", "--from", last[1], "--output", "json")
	require.Equal(t, 200, strings.Count(events, `"writer":"new"`), plan)
}

// missEventsOf rebuilds the state of a stopped node as if a bug had made it skip the first entry with this writer's events.
func (p *process) missEventsOf(writer string) {
	t, state := p.g.t, filepath.Join(p.DataDir, "fsm.db")
	require.NoError(t, os.Remove(state))
	require.NoError(t, os.RemoveAll(filepath.Join(p.DataDir, "snapshots")))

	store, err := checkpoint.Open(state, checkpoint.Config{})
	require.NoError(t, err)
	machine, err := fsm.Open(store, fsm.Config{})
	require.NoError(t, err)

	skipped := false
	require.NoError(t, wal.Walk(vfs.OS, filepath.Join(p.DataDir, "wal"), func(r wal.Record) error {
		if skipped || r.Type != raft.LogCommand {
			return nil
		}
		if skipped = bytes.Contains(r.Data, []byte(writer)); skipped {
			r.Data = fsmcommand.AppendEntry(nil, 0, [][]byte{fsmcommand.Encode(fsmcommand.Tick{})})
		}
		_, err := machine.Apply(r.Index, r.Term, bytes.Clone(r.Data))
		return err
	}))

	require.True(t, skipped)
	require.NoError(t, machine.Checkpoint())
	require.NoError(t, store.Close())
}

func TestTheStepsForAWrongMajorityDeliverTheEventsThatItMissed(t *testing.T) {
	systems.Only(t)
	t.Parallel()
	g, hook := startGroup(t, options{}), startReceiver(t)
	_, err := g.client().PutChannel(t.Context(), "orders", channelSpec("orders", "", webhookEmitter("hook", hook.url(), "")), client.PutOptions{})
	require.NoError(t, err)
	g.run(0, "", "emitter", "pause", "orders/hook", "--reason", "build a backlog")
	sendByID(t, g.client(), "orders", batch("missed", 0, 20))
	waitApplied(t, g)
	g.terminateAll()

	// Two nodes miss those events, and deliver later ones under their sequence numbers.
	wrong := &group{t: t, cluster: g.cluster, nodes: g.nodes[1:]}
	for _, p := range wrong.nodes {
		p.missEventsOf("missed")
		p.Start()
	}
	sendByID(t, wrong.client(), "orders", batch("later", 0, 30))
	wrong.run(0, "", "emitter", "resume", "orders/hook")
	waitDelivered(t, wrong.client(), "orders")

	// So the node that is right counts the missed events as delivered.
	g.nodes[0].Start()
	g.nodes[0].WaitReady()
	g.terminateAll()
	g.recoverFromFirstNode()
	waitDelivered(t, g.client(), "orders")

	page, err := os.ReadFile("../../docs/operate/runbook.md")
	require.NoError(t, err)
	if mentions([]string{string(page)}, "from one that is right, and continue with step 5") {
		g.run(0, "", "replay", "orders/hook", "--since", "1h", "--yes", "--wait")
	}
	require.Equal(t, 20, hook.countEventsOf("missed"))
}
