package main

import (
	"context"
	"io"
	"log/slog"
	"maps"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"penstock/internal/testkit/simnet"
	"penstock/jepsen/client"
	"penstock/jepsen/workload"
	"penstock/node"
	"penstock/node/storage"
	"penstock/node/storage/backup/chain"
)

func TestAMissingMomentIsOnlyExcusedIfACloneHasPrunedItAndALaterOneRemains(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		early, late := bucketsBeforeAndAfterPruning(t)
		catalog := made(chain.List(t.Context(), readerOf(early), ""))[0]
		request := chain.Request{ClusterID: catalog.ClusterID, BeforeIndex: catalog.Spans()[0].From.Index + 1}
		b := &backups{run: &run{}}
		b.events.reached = map[string]bool{}
		require.Error(t, b.restoreSaved(late, request))

		require.False(t, b.prunedByUnawareClone(late, request), "the cluster deleted it")

		late.prunedUnaware = maps.Clone(early.objects)
		require.True(t, b.prunedByUnawareClone(late, request), "a clone deleted it")

		clear(late.objects)
		require.False(t, b.prunedByUnawareClone(late, request), "a clone deleted everything")
	})
}

// bucketsBeforeAndAfterPruning runs one node, and copies its backup before and after the first full one has expired.
func bucketsBeforeAndAfterPruning(t *testing.T) (early, late *store) {
	time.Sleep(time.Until(runsBegin))
	objects := newStore()
	ctx, stop := context.WithCancel(t.Context())

	r := &run{plan: plan{Seed: 1, Nodes: 1, Scan: time.Minute}}
	r.backups = newBackups(r)
	h := newHost(r, 0)
	cfg := h.config()
	cfg.Backup.Keep = 1
	network := simnet.New(1).Start(h.ip)

	ended := make(chan error)
	go func() {
		ended <- node.Run(ctx, cfg, node.Options{
			Logger:  slog.New(slog.DiscardHandler),
			Stdout:  io.Discard,
			Network: network,
			Host:    storage.Host{FS: h.disk, Clock: h.clock(), BackupBucket: readerOf(objects)},
		})
	}()

	time.Sleep(10 * time.Second)
	early = objects.frozen()

	// Create a channel, so that the later backups have another state.
	operator := client.NewDial(h.name, "http://"+cfg.Node.HTTP, time.Minute, dialWithTimeout(network))
	require.NoError(t, workload.Apply(ctx, []*client.Client{operator}, small().specs()))
	time.Sleep(4 * time.Minute)
	late = objects.frozen()

	stop()
	require.NoError(t, <-ended)
	time.Sleep(time.Minute) // lets the node's last timers end
	return early, late
}
