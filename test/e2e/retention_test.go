package e2e

import (
	"context"
	"encoding/base64"
	"errors"
	"fmt"
	"io/fs"
	"math/rand/v2"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"penstock/client"
	"penstock/client/apitype"
	"penstock/internal/testkit/systems"
	"penstock/internal/testkit/wait"
)

const mib = 1 << 20

// bulk sends the given bytes of incompressible events through a channel, and returns the acknowledged amount.
func bulk(t *testing.T, addresses []string, channel string, total int) {
	t.Helper()
	const events, size = 64, 12 << 10
	var wg sync.WaitGroup
	left := make(chan struct{}, total/(events*size)+1)
	for range cap(left) {
		left <- struct{}{}
	}
	close(left)
	for w := range 4 {
		c := newClient(t, addresses...)
		wg.Go(func() {
			chance := rand.NewPCG(uint64(w), 7)
			raw := make([]byte, size*3/4)
			for n := 0; ; n++ {
				if _, ok := <-left; !ok {
					return
				}
				var b strings.Builder
				for range events {
					for i := 0; i+8 <= len(raw); i += 8 {
						v := chance.Uint64()
						for j := range 8 {
							raw[i+j] = byte(v >> (8 * j))
						}
					}
					fmt.Fprintf(&b, "{\"blob\":%q}\n", base64.StdEncoding.EncodeToString(raw))
				}
				wait.For(t, "an ack of a bulk batch", func() error {
					_, err := c.Send(context.Background(), channel, []byte(b.String()), "application/x-ndjson", client.SendOptions{})
					return err
				})
			}
		})
	}
	wg.Wait()
}

// size returns the total size of a directory's files.
func dirSize(t *testing.T, dir string) (total int64) {
	t.Helper()
	err := filepath.WalkDir(dir, func(_ string, d fs.DirEntry, err error) error {
		if err != nil {
			if os.IsNotExist(err) {
				return nil
			}
			return err
		}
		if info, err := d.Info(); err == nil && info.Mode().IsRegular() {
			total += info.Size()
		}
		return nil
	})
	require.NoError(t, err)
	return total
}

// With keep 0s, a stuck emitter has 1000 events and 10 dead letters. After 2 GiB through another
// channel, the log directory is under 512 MiB (both scaled, like the segments). Every node still shows those events
// once, with their ids and positions. When the destination recovers, each is delivered under its original batch id.
func TestOldNeededEventsAreCarriedAndTheLogShrinks(t *testing.T) {
	systems.Only(t)
	total, most := scale(t, 2048, 256)*mib, int64(512*mib)
	opts := options{SegmentBytes: "64MiB", SnapshotBytes: "128MiB"}
	if total < 2048*mib {
		opts.SegmentBytes, opts.SnapshotBytes = "8MiB", "16MiB"
		most /= 8
	}
	g := startGroup(t, opts)
	c := g.client()
	ctx := context.Background()
	stuck, gone := startReceiver(t), startReceiver(t)
	stuck.respondWith(503)
	gone.respondWith(410)
	put := func(name, emitters string) {
		t.Helper()
		_, err := c.PutChannel(ctx, name, channelSpec(name, `"retention":{"keep":"0s"}`, emitters), client.PutOptions{})
		require.NoError(t, err)
	}
	put("stuck", webhookEmitter("hook", stuck.url(), `"retry":{"ttl":"24h","backoff":{"min":"1s","max":"2s"}}`))
	put("letters", webhookEmitter("hook", gone.url(), ""))
	put("flow", "")
	for i := 0; i < 1000; i += 50 {
		sendByID(t, c, "stuck", batch("stuck", i, 50))
	}
	sendByID(t, c, "letters", batch("letter", 0, 10))
	dead := func() (ids []string) {
		list, err := c.DeadLetters(ctx, client.DeadLetterFilter{Selector: apitype.Selector{Channel: "letters"}})
		require.NoError(t, err)
		for _, l := range list {
			ids = append(ids, l.ID)
		}
		slices.Sort(ids)
		return ids
	}
	wait.For(t, "10 dead letters", func() error {
		if n := len(dead()); n != 10 {
			return fmt.Errorf("%d", n)
		}
		return nil
	})
	before, letters := tailAll(t, g.leader(), "stuck"), dead()
	require.Len(t, before, 1000)
	lettersBefore := tailAll(t, g.leader(), "letters")
	explained, err := c.Explain(ctx, "stuck-500", client.ExplainOptions{})
	require.NoError(t, err)

	bulk(t, g.addresses(), "flow", total)
	wait.For(t, "the log went", func() error {
		for _, p := range g.nodes {
			if n := dirSize(t, filepath.Join(p.DataDir, "wal")); n >= most {
				return fmt.Errorf("%s holds %d MiB of log, most is %d", p.ID, n/mib, most/mib)
			}
			s, err := p.Client().Cluster(ctx)
			if err != nil {
				return err
			}
			if s.FirstIndex <= before[999].pos.Index {
				return fmt.Errorf("the log of %s begins at %d, floor %d", p.ID, s.FirstIndex, s.Floor)
			}
		}
		return nil
	})
	waitApplied(t, g)
	check := func() {
		t.Helper()
		for _, p := range g.nodes {
			require.Equal(t, before, tailAll(t, p, "stuck"), "on %s", p.ID)
			require.Equal(t, lettersBefore, tailAll(t, p, "letters"), "on %s", p.ID)
		}
		require.Equal(t, letters, dead())
		now, err := c.Explain(ctx, "stuck-500", client.ExplainOptions{})
		require.NoError(t, err)
		require.Equal(t, explained.Events[0].Position, now.Events[0].Position)
		require.Equal(t, explained.Events[0].AcceptedAt, now.Events[0].AcceptedAt)
		require.Equal(t, "pending", now.Events[0].Deliveries[0].State)
		require.Equal(t, explained.Events[0].Deliveries[0].BatchID, now.Events[0].Deliveries[0].BatchID)
	}
	check()

	// The same holds after all nodes were killed, and on a node with an empty disk.
	for _, p := range g.nodes {
		p.Kill()
	}
	for _, p := range g.nodes {
		p.Start()
	}
	for _, p := range g.nodes {
		p.WaitReady()
	}
	g.join("n4")
	waitApplied(t, g)
	check()

	stuck.respondWith(200)
	gone.respondWith(200)
	waitDelivered(t, c, "stuck")
	wait.For(t, "the dead letters are replayed", func() error { // an election fails a part of a replay
		open := dead()
		if len(open) == 0 {
			return nil
		}
		res, err := c.Replay(ctx, apitype.ActionRequest{IDs: open, Reason: "fixed"})
		return errors.Join(fmt.Errorf("%d were open: %+v", len(open), res), err)
	})
	delivered := map[string]int{}
	batch := map[string]string{}
	for _, hook := range []*receiver{stuck, gone} {
		for _, r := range hook.all() {
			event, id := r.header.Get("Ce-Id"), r.header.Get("Penstock-Compaction-Id")
			require.NotEmpty(t, event)
			if was, ok := batch[event]; ok {
				require.Equal(t, was, id, "%s under one compaction id on every attempt", event)
			}
			batch[event] = id
			if r.status == 200 {
				delivered[event]++
			}
		}
	}
	require.Len(t, delivered, 1010)
	for id, n := range delivered {
		require.Equal(t, 1, n, "%s was delivered %d times without any failure in between", id, n)
	}
	// The events are no longer needed, so the log and the state drop them.
	wait.For(t, "nothing is carried any more", func() error {
		_, response := g.leader().do("GET", "/metrics", "", nil)
		if !strings.Contains(response, "\npenstock_retention_carried_events 0\n") {
			return fmt.Errorf("still carried")
		}
		return nil
	})
}

// At wal.max_bytes the node first drops the events that only retention.keep holds, and rejects nothing. Then it rejects
// the channel with the backlog. After the pending events are delivered the log shrinks, even though no new event triggers a
// snapshot.
func TestTheLogKeepsToItsBound(t *testing.T) {
	systems.Only(t)
	const most = 32 * mib
	g := startGroup(t, options{SegmentBytes: "1MiB", SnapshotBytes: "2MiB", MaxBytes: "32MiB"})
	c := g.client()
	ctx := context.Background()
	hook := startReceiver(t)
	hook.respondWith(503)
	_, err := c.PutChannel(ctx, "kept", channelSpec("kept", `"retention":{"keep":"24h"}`, ""), client.PutOptions{})
	require.NoError(t, err)
	_, err = c.PutChannel(ctx, "stuck", channelSpec("stuck", `"retention":{"max_unresolved":"1GiB"}`, webhookEmitter("hook", hook.url(), `"retry":{"ttl":"24h","backoff":{"min":"200ms","max":"1s"}}`)), client.PutOptions{})
	require.NoError(t, err)
	event := func(n int) []byte {
		raw := make([]byte, 48<<10)
		chance := rand.NewPCG(uint64(n), 3)
		for i := range raw {
			raw[i] = byte(chance.Uint64())
		}
		return fmt.Appendf(nil, `{"specversion":"1.0","id":"big-%d","source":"/e2e","type":"t","data":%q}`, n, base64.StdEncoding.EncodeToString(raw))
	}
	// Send more retained events than the log may hold, slowly enough for the log to drop the old ones.
	total, sent, rejected := scale(t, 400, 96)*mib, 0, 0
	for n := 0; sent < total; n++ {
		body := event(n)
		status, response := g.nodes[n%3].post("/v1/channels/kept/events", "application/cloudevents+json", body)
		switch status {
		case 200:
			sent += len(body)
		case 429, 507:
			rejected++
			time.Sleep(100 * time.Millisecond)
		case 503, 504: // no leader for a moment; the id is the same when it is sent again
			time.Sleep(100 * time.Millisecond)
			n--
		default:
			require.FailNow(t, "kept event", "%d %s", status, response)
		}
	}
	t.Logf("%d MiB of kept events, %d rejections", sent/mib, rejected)
	for _, p := range g.nodes {
		require.Less(t, dirSize(t, filepath.Join(p.DataDir, "wal")), int64(most+8*mib), "%s: the bound, and spares", p.ID)
	}
	// Read only the oldest event. The node is still dropping events, so a second page could get a 410.
	var oldest uint64
	_, err = g.leader().Client().Tail(ctx, "kept", client.TailOptions{Limit: 1}, func(e client.TailEvent) error {
		oldest = e.Position.Index
		return nil
	})
	require.NoError(t, err)
	require.Greater(t, oldest, uint64(100), "the oldest events were dropped")

	// Pending events: they stay, and so the bound is reached.
	acked := map[string]bool{}
	wait.For(t, "a rejection", func() error {
		for {
			n := 10_000 + len(acked)
			switch status, response := g.nodes[n%3].post("/v1/channels/stuck/events", "application/cloudevents+json", event(n)); status {
			case 200:
				acked[fmt.Sprintf("big-%d", n)] = true
			case 429:
				require.Contains(t, response, "wal.max_bytes")
				return nil
			default:
				return fmt.Errorf("%d %s", status, response)
			}
		}
	})
	for _, p := range g.nodes {
		require.Less(t, dirSize(t, filepath.Join(p.DataDir, "wal")), int64(most+8*mib), "%s: the bound, and spares", p.ID)
	}
	hook.respondWith(200)
	waitDelivered(t, c, "stuck")
	wait.For(t, "events are taken again", func() error {
		for i, p := range g.nodes {
			if status, response := p.post("/v1/channels/kept/events", "application/cloudevents+json", event(20_000+i)); status != 200 {
				return fmt.Errorf("%d %s", status, response)
			}
		}
		return nil
	})
	delivered := map[string]bool{}
	for _, r := range hook.all() {
		if r.status == 200 {
			delivered[r.header.Get("Ce-Id")] = true
		}
	}
	require.Equal(t, acked, delivered)
	waitApplied(t, g)
}
