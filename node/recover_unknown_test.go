package node

import (
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/hashicorp/raft"
	"github.com/prometheus/client_golang/prometheus"
	"github.com/stretchr/testify/require"

	"penstock/cluster/datadir"
	"penstock/fsm/command"
	"penstock/internal/testkit/bubble"
	"penstock/node/config"
	"penstock/node/storage"
	"penstock/wal"
)

// withUnknownEntry appends two entries to the log of a stopped node: one that no version knows, and then one with
// events.
func withUnknownEntry(t *testing.T, cfg config.Config, raw []byte) (index uint64) {
	l, err := wal.Open(filepath.Join(cfg.Node.DataDir, logDir), wal.Config{SegmentBytes: int64(cfg.WAL.SegmentBytes), Registerer: prometheus.NewRegistry()})
	require.NoError(t, err)
	last, err := l.LastIndex()
	require.NoError(t, err)
	var e raft.Log
	require.NoError(t, l.GetLog(last, &e))
	now := time.Now().UnixNano()
	require.NoError(t, l.StoreLogs([]*raft.Log{
		{Index: last + 1, Term: e.Term, Type: raft.LogCommand, Data: command.AppendEntry(nil, now, [][]byte{command.Encode(command.Tick{}), raw})},
		{Index: last + 2, Term: e.Term, Type: raft.LogCommand, Data: command.AppendEntry(nil, now, [][]byte{command.Encode(command.Tick{})})},
	}))
	require.NoError(t, l.Close())
	return last + 1
}

// runToTheEnd starts a node that stops by itself, and returns the exit code.
func runToTheEnd(t *testing.T, cfg config.Config) (code int, err error) {
	type end struct {
		code int
		err  error
	}
	ends := make(chan end, 1)
	opts := quiet(t)
	opts.Fatal = func(code int, err error) {
		select {
		case ends <- end{code, err}:
		default:
		}
	}
	n, err := open(t.Context(), cfg, opts.withDefaults(cfg))
	require.NoError(t, err)
	defer func() { _ = n.close() }() // its state cannot be stored any more
	select {
	case e := <-ends:
		return e.code, e.err
	case <-time.After(20 * time.Second):
		t.Fatal("the node did not stop")
		return 0, nil
	}
}

// Such a node once exited with code 1 at each start. Its supervisor restarted it for ever, and no recovery helped.
func TestNodeCanRecoverFromAnUnknownEntry(t *testing.T) {
	for name, raw := range map[string][]byte{
		"kind": {99, 1, 2, 3}, "version": {byte(command.KindTick), 2}, "event batch": command.Encode(command.Request{Body: []byte{2, 0}}),
		"feature level": command.Encode(command.Feature{Level: 1000}), "malformed frame": {99},
	} {
		bubble.Run(t, name, func(t *testing.T) {
			cfg := stoppedWithEvents(t)
			at := withUnknownEntry(t, cfg, raw)
			code, err := runToTheEnd(t, cfg)
			require.Equal(t, datadir.ExitVersion, code, "%v", err)
			require.ErrorContains(t, err, "install the version that wrote it")

			plan, err := storage.Recover(cfg, storage.RecoverOptions{})
			require.NoError(t, err)
			require.Equal(t, at, plan.Unknown.Index)
			require.Zero(t, plan.CutAt)
			_, err = storage.Recover(cfg, storage.RecoverOptions{Do: true, Actor: "ops"})
			require.Equal(t, datadir.ExitVersion, ExitCode(err), "%v", err)
			require.ErrorContains(t, err, "nothing was changed")
			_, err = storage.Recover(cfg, storage.RecoverOptions{Do: true, Actor: "ops", CutUnknown: at + 1})
			require.ErrorContains(t, err, "the first entry that this version does not know is")

			done, err := storage.Recover(cfg, storage.RecoverOptions{Do: true, Actor: "ops", Reason: "no version knows it", CutUnknown: at})
			require.NoError(t, err)
			require.Equal(t, at, done.CutAt)
			require.Equal(t, at, done.ConfigIndex, "the place is taken")
			for range 2 {
				r := start(t, cfg)
				code, body := r.request("GET", "/v1/channels/orders/events", "", nil)
				require.Equal(t, 200, code, body)
				require.Equal(t, 3, strings.Count(body, "penstockindex"), body)
				require.Eventually(t, func() bool {
					_, body = r.request("GET", "/v1/audit", "", nil)
					return strings.Contains(body, "did not know")
				}, 10*time.Second, 50*time.Millisecond, "the audit trail names the dropped entries")
				r.stop()
				require.NoError(t, r.wait())
			}
			_, err = storage.Recover(cfg, storage.RecoverOptions{CutUnknown: at})
			require.ErrorContains(t, err, "nothing to cut")
		})
	}
}
