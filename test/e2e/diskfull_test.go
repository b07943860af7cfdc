package e2e

import (
	"context"
	"crypto/rand"
	"errors"
	"fmt"
	"net/http"
	"os"
	"path/filepath"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"penstock/client"
	"penstock/internal/testkit/mount"
	"penstock/internal/testkit/systems"
	"penstock/internal/testkit/testcluster"
	"penstock/internal/testkit/wait"
)

// onSmallDisk mounts a separate file system of the given MiB for a node. It skips the test if it cannot mount.
func (p *process) onSmallDisk(size int) {
	p.g.t.Helper()
	for _, dir := range []string{p.DataDir, p.DeadLetterDir} {
		require.NoError(p.g.t, os.MkdirAll(dir, 0o755))
	}
	mount.SmallDisk(p.g.t, p.DataDir, size)
	p.g.t.Cleanup(p.Kill)
}

// fill uses up the node's disk, including any space that the node frees meanwhile.
func (p *process) fill() {
	p.g.t.Helper()
	f, err := os.OpenFile(filepath.Join(p.DataDir, "filler"), os.O_CREATE|os.O_APPEND|os.O_WRONLY, 0o600)
	require.NoError(p.g.t, err)
	defer f.Close()
	block := make([]byte, 64<<10)
	for {
		_, err := f.Write(block)
		if errors.Is(err, syscall.ENOSPC) {
			return
		}
		require.NoError(p.g.t, err)
	}
}

func (p *process) freeUp() {
	p.g.t.Helper()
	require.NoError(p.g.t, os.Remove(filepath.Join(p.DataDir, "filler")))
}

// The disks of all nodes are completely full. Events are rejected with 507 before anything fails. Outcomes are
// still committed, and killed nodes start again. With free space the cluster recovers without manual repair. No
// acknowledged event is lost.
func TestAFullDiskRejectsEventsAndNothingElse(t *testing.T) {
	systems.Only(t)
	g := newGroup(t, options{SegmentBytes: "4MiB", SnapshotBytes: "8MiB"})
	for _, p := range g.nodes {
		p.onSmallDisk(96)
	}
	for _, p := range g.nodes {
		p.Start()
	}
	for _, p := range g.nodes {
		p.WaitReady()
	}
	c := g.client()
	ctx := context.Background()
	hook := startReceiver(t)
	hook.respondWith(503)
	_, err := c.PutChannel(ctx, "full", channelSpec("full", `"retention":{"keep":"0s"}`,
		webhookEmitter("hook", hook.url(), `"retry":{"ttl":"24h","backoff":{"min":"200ms","max":"1s"}}`)), client.PutOptions{})
	require.NoError(t, err)
	acked := map[string]bool{}
	send := func(first, n int) {
		t.Helper()
		sendByID(t, c, "full", batch("full", first, n))
		for i := range n {
			acked[fmt.Sprintf("full-%d", first+i)] = true
		}
	}
	pending := scale(t, 10_000, 2000)
	for i := 0; i < pending; i += 100 {
		send(i, 100)
	}
	for _, p := range g.nodes {
		p.fill()
	}
	// Every node rejects events with the reason, and reports it in readiness and metrics.
	for _, p := range g.nodes {
		wait.For(t, p.ID+" returns 507", func() error {
			status, response := p.post("/v1/channels/full/events", batchType, batch("full", 1_000_000, 1))
			if status != http.StatusInsufficientStorage || !strings.Contains(response, "storage-full") {
				return fmt.Errorf("%d %s", status, response)
			}
			return nil
		})
		status, response := p.do(http.MethodGet, "/readyz", "", nil)
		require.Equal(t, http.StatusServiceUnavailable, status)
		require.Contains(t, response, "low-water mark")
		_, metrics := p.do(http.MethodGet, "/metrics", "", nil)
		require.Contains(t, metrics, "\npenstock_wal_low_water 1\n")
		p.fill() // also fill the reserve that the node released
	}
	l, err := c.Ledger(ctx, "full")
	require.NoError(t, err)
	if l.Accepted > uint64(pending) { // the event of the question, before the first rejection
		acked["full-1000000"] = true
		pending++
	}
	require.EqualValues(t, pending, l.Accepted)
	// Delivery continues, and its outcomes are committed on full disks.
	hook.respondWith(200)
	resolved := func() uint64 {
		l, err := c.Ledger(ctx, "full")
		require.NoError(t, err)
		require.Len(t, l.Emitters, 1)
		return l.Emitters[0].Delivered
	}
	wait.For(t, "outcomes on full disks", func() error {
		if n := resolved(); n < uint64(pending) {
			return fmt.Errorf("%d of %d", n, pending)
		}
		return nil
	})
	for _, p := range g.nodes {
		require.False(t, p.Ended(), "a full disk ended %s\n%s", p.ID, testcluster.Tail(p.Log, 3000))
	}
	// Killed, they start on a full disk.
	for _, p := range g.nodes {
		p.Kill()
		p.Start()
	}
	wait.For(t, "a leader on full disks", func() error {
		_, err := c.Ledger(ctx, "full")
		return err
	})
	require.EqualValues(t, pending, resolved())

	// With free space the cluster recovers without manual repair.
	for _, p := range g.nodes {
		p.freeUp()
	}
	for _, p := range g.nodes {
		p.WaitReady()
	}
	send(2_000_000, 100)
	waitDelivered(t, c, "full")
	delivered := map[string]int{}
	for _, r := range hook.all() {
		if r.status == 200 {
			delivered[r.header.Get("Ce-Id")]++
		}
	}
	for id := range acked {
		require.Positive(t, delivered[id], "%s was acknowledged", id)
	}
	require.Len(t, delivered, len(acked), "rejected events were not stored")
	waitApplied(t, g)
}

// Only the leader's disk is full. It rejects producers but still stores what the others accept, until it has to exit.
func TestProducersCarryOnWhileTheLeadersDiskFillsCompletely(t *testing.T) {
	systems.Only(t)
	g := newGroup(t, options{SegmentBytes: "4MiB", SnapshotBytes: "8MiB"})
	for _, p := range g.nodes {
		p.onSmallDisk(256)
		p.Start()
	}
	for _, p := range g.nodes {
		p.WaitReady()
	}

	// The destination is down, so that no node can free any of its log.
	c, hook := g.client(), startReceiver(t)
	hook.respondWith(503)
	retry := `"retry":{"ttl":"24h","backoff":{"min":"200ms","max":"1s"}}`
	_, err := c.PutChannel(t.Context(), "full", channelSpec("full", `"retention":{"keep":"0s"}`, webhookEmitter("hook", hook.url(), retry)), client.PutOptions{})
	require.NoError(t, err)

	leader := g.leader()
	leader.fill()
	wait.For(t, "the leader notices", func() error {
		if status, _ := leader.do(http.MethodGet, "/readyz", "", nil); status == http.StatusOK {
			return errors.New("it is still ready")
		}
		return nil
	})

	// The status blames the node, and not the channel.
	wait.For(t, "a finding names the node", func() error {
		leader.post("/v1/channels/full/events", batchType, batch("full", 0, 1))
		if _, text := leader.do(http.MethodGet, "/v1/status", "", nil); !strings.Contains(text, leader.ID+" rejects events for full") {
			return errors.New(text)
		}
		return nil
	})

	// Send more than the leader's prepared segments and its reserve can hold. The deadline only detects a hang.
	const events, eventBytes = 100, 256 << 10
	ctx, cancel := context.WithTimeout(t.Context(), 2*time.Minute)
	defer cancel()
	producer := c.Producer("full", "/shop", client.ProducerOptions{})
	defer producer.Close(ctx)
	for range events {
		incompressible := make([]byte, eventBytes)
		rand.Read(incompressible)
		_, err := producer.Send(ctx, client.Event{Type: "upload", Data: map[string][]byte{"file": incompressible}})
		require.NoError(t, err)
	}

	require.Equal(t, exitDisk, leader.WaitExit(), "the exit code for a disk fault")

	// With free space it rejoins, and nothing is missing.
	leader.freeUp()
	leader.Start()
	leader.WaitReady()
	hook.respondWith(200)
	waitDelivered(t, c, "full")
	ledger, err := c.Ledger(t.Context(), "full")
	require.NoError(t, err)
	require.EqualValues(t, events, ledger.Emitters[0].Delivered)
}

func TestTheLastNodeWithSpaceDoesNotFillTheDisksOfTheMajority(t *testing.T) {
	systems.Only(t)
	g := newGroup(t, options{SegmentBytes: "4MiB", SnapshotBytes: "8MiB"})
	for _, p := range g.nodes {
		p.onSmallDisk(96)
		p.Start()
	}
	for _, p := range g.nodes {
		p.WaitReady()
	}
	_, err := g.client().PutChannel(t.Context(), "full", channelSpec("full", `"retention":{"keep":"0s"}`), client.PutOptions{})
	require.NoError(t, err)

	firstNodeReturns := func(want int) {
		wait.For(t, fmt.Sprint("the first node returns ", want), func() error {
			if status, text := g.nodes[0].post("/v1/channels/full/events", batchType, batch("full", 0, 1)); status != want {
				return fmt.Errorf("%d %s", status, text)
			}
			return nil
		})
	}

	g.nodes[1].fill()
	g.nodes[2].fill()
	firstNodeReturns(http.StatusInsufficientStorage)

	// Space on one of the two is enough for a majority.
	g.nodes[1].freeUp()
	firstNodeReturns(http.StatusOK)
}
