package e2e

import (
	"fmt"
	"net/http"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"penstock/client"
	"penstock/client/apitype"
	"penstock/internal/certs"
	"penstock/internal/testkit/destination"
	"penstock/internal/testkit/systems"
	"penstock/internal/testkit/testcluster"
	"penstock/internal/testkit/wait"
)

// healingOptions describe a cluster that requires TLS between its nodes.
func healingOptions(t *testing.T, nodes int, replaceLost string) options {
	dir := certs.Directory(t.TempDir())
	runPenstock(t, 0, "", "tls", "init", "--dir", string(dir), "--cluster", "e2e", "n1", "n2", "n3", "n4", "n5")
	return options{
		Size:     nodes,
		Env:      []string{"PENSTOCK_CLUSTER_REPLACE_LOST=" + replaceLost},
		Settings: strings.Replace(tlsSection(dir, "require"), "http: require", "http: off", 1),
	}
}

// loseDisks kills the nodes, erases their data and dead letters, and runs the same commands again.
func loseDisks(nodes ...*process) {
	for _, p := range nodes {
		p.Kill()
	}
	for _, p := range nodes {
		require.NoError(p.g.t, os.RemoveAll(p.DataDir))
		require.NoError(p.g.t, os.RemoveAll(p.DeadLetterDir))
		p.Start()
	}
}

// waitUnready waits until /readyz gives a reason with the text.
func (p *process) waitUnready(text string) {
	p.g.t.Helper()
	wait.For(p.g.t, p.ID+" says "+text, func() error {
		if _, err := p.Client().Cluster(p.g.t.Context()); err != nil {
			return err
		}
		if status, response := p.do("GET", "/readyz", "", nil); status != http.StatusServiceUnavailable || !strings.Contains(response, text) {
			return fmt.Errorf("%d %s", status, response)
		}
		return nil
	})
}

func (p *process) waitVoter(within time.Duration) {
	p.g.t.Helper()
	p.WaitReady()
	wait.For(p.g.t, p.ID+" votes", func() error {
		if voters := p.voters(); !slices.Contains(voters, p.ID) {
			return fmt.Errorf("the voters are %v", voters)
		}
		return nil
	})
}

func TestLostDiskHealsUnderLoad(t *testing.T) {
	systems.Only(t)
	t.Parallel()
	b := buryIn(t, healingOptions(t, 3, "5s"), 5)
	b.receiver.Script("it", destination.Step{Status: 200})
	w := startWriters(t, "orders", b.addresses(), 1, 1)
	w.waitAcks(100)

	lost, start := b.owner(nil), time.Now()
	loseDisks(lost)
	lost.waitVoter(65 * time.Second)
	t.Logf("%s votes again after %s", lost.ID, time.Since(start).Round(100*time.Millisecond))
	require.Equal(t, []string{lost.ID}, audited(t, b.c, "cluster.replace")[0].IDs)

	// Nothing commits without the healed node now.
	other := b.other(lost)
	other.Kill()
	w.waitAcks(100)
	acked := w.halt()
	other.Start()
	other.WaitReady()
	checkStored(t, b.group, "orders", acked)
	waitDelivered(t, b.c, "orders")
	for _, r := range b.receiver.Received("it") {
		delete(acked, r.ID)
	}
	require.Empty(t, acked, "acknowledged and not delivered")

	// As the only voter it must own the emitter, and so rebuild the dead letters on its empty volume.
	lost.cli("demote", other.ID, "--force", "--reason", "test")
	lost.cli("demote", b.other(lost, other).ID, "--force", "--reason", "test")
	wait.For(t, "the dead letters are on the new volume", func() error {
		var volume string
		filepath.WalkDir(lost.DeadLetterDir, func(path string, _ os.DirEntry, _ error) error {
			content, _ := os.ReadFile(path)
			volume += string(content)
			return nil
		})
		for _, id := range b.ids {
			if !strings.Contains(volume, id) {
				return fmt.Errorf("%s is missing", id)
			}
		}
		return nil
	})
	before := len(b.receiver.Received("it"))
	runPenstock(t, 0, "", "--addr", lost.HTTP, "dlq", "replay", "--reason", "test", "--id", strings.Join(b.ids, ","))
	require.Len(t, b.receiver.Received("it"), before+len(b.ids))
}

func TestLostDisksOfTwoInFiveHealUnderLoad(t *testing.T) {
	systems.Only(t)
	t.Parallel()
	g := startGroup(t, healingOptions(t, 5, "5s"))
	_, err := g.client().PutChannel(t.Context(), "orders", channelSpec("orders", ""), client.PutOptions{})
	require.NoError(t, err)
	w := startWriters(t, "orders", g.addresses(), 1, 5)
	w.waitAcks(100)

	leader := g.leader()
	lost := []*process{leader, g.nodes[(slices.Index(g.nodes, leader)+1)%5]}
	loseDisks(lost...)

	for _, p := range lost {
		p.waitVoter(65 * time.Second)
	}

	w.waitAcks(100)
	checkStored(t, g, "orders", w.halt())
}

// The operator decides if replace_lost is off, and also if two of three disks are lost.
func TestLostDisksWaitForTheOperator(t *testing.T) {
	systems.Only(t)
	t.Parallel()
	g := startGroup(t, healingOptions(t, 3, "off"))
	_, err := g.client().PutChannel(t.Context(), "orders", channelSpec("orders", ""), client.PutOptions{})
	require.NoError(t, err)
	sendByID(t, g.client(), "orders", batch("e", 0, 1))
	n1, n2, n3 := g.nodes[0], g.nodes[1], g.nodes[2]

	loseDisks(n3)
	n3.waitUnready("penstock cluster replace n3")
	n1.cli("replace", "n3", "--reason", "new disk", "--wait", "1m")
	n3.waitVoter(time.Minute)
	require.True(t, slices.ContainsFunc(audited(t, g.client(), "cluster.replace"), func(r apitype.AuditRecord) bool { return r.Reason == "new disk" }))

	loseDisks(n1, n2)
	for _, p := range g.nodes {
		p.waitUnready("penstock cluster recover")
	}
	require.Contains(t, testcluster.Tail(n3.Log, 1<<30), "2 of 3 voters have lost their data")

	for _, p := range g.nodes {
		p.Kill()
	}
	runPenstock(t, 0, "", "cluster", "recover", "--config", n3.Config, "--yes", "--reason", "two disks lost")
	n3.Start()
	n3.WaitReady()
	loseDisks(n1, n2)
	for _, p := range []*process{n1, n2} {
		n3.cli("join", p.ID, "--voter")
		p.WaitReady()
	}
	checkStored(t, g, "orders", map[string]bool{"e-0": true})
}
