package repair

import (
	"context"
	"log/slog"
	"net"
	"testing"
	"testing/synctest"

	"github.com/hashicorp/raft"
	"github.com/stretchr/testify/require"

	"penstock/cluster/hraft"
	"penstock/cluster/peer"
	"penstock/cluster/replica"
	"penstock/internal/vfs/memfs"
	"penstock/wal"
)

// damagedAt is a real log that cannot read one entry.
type damagedAt struct {
	*wal.Log
	index uint64
}

func (l damagedAt) GetLog(index uint64, e *raft.Log) error {
	if index == l.index {
		return &wal.DamageError{Index: index}
	}
	return l.Log.GetLog(index, e)
}

// readerOf returns a Repairer whose only peer serves log.
func readerOf(t *testing.T, log hraft.Log) *Repairer {
	donor := &Repairer{node: committedNode{}, replica: &replica.Replica{Log: hraft.NewLogStore(log)}, logger: slog.New(slog.DiscardHandler)}
	server := peer.NewServer(t.Context(), "n2", func(peer.Request) error { return nil }, func(peer.Request) []string { return nil })
	server.Handle(methodLogRead, peer.FewSlots, donor.serveLogRead)

	client := peer.NewClient(func(context.Context, string) (net.Conn, error) {
		near, far := net.Pipe()
		go server.Serve(far, peer.Header{From: "n1"})
		return near, nil
	})
	t.Cleanup(func() {
		client.Close()
		server.Wait()
	})
	return &Repairer{client: client}
}

func TestReadUpToReturnsAPeersReadableEntriesOnlyIfItHasTheLastOne(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		log, err := wal.Open("/wal", wal.Config{FS: memfs.New(), SegmentBytes: 4 << 20, Logger: slog.New(slog.DiscardHandler)})
		require.NoError(t, err)
		defer log.Close()

		// Only two entries fit into a response.
		for index := uint64(1); index <= 7; index++ {
			require.NoError(t, log.StoreLog(&raft.Log{Index: index, Term: 2, Data: make([]byte, maxResponseBytes/3)}))
		}
		r := readerOf(t, damagedAt{log, 4})

		entries, err := r.ReadUpTo(t.Context(), "n2", 2, replica.Position{Index: 6, Term: 2})
		require.NoError(t, err)
		var indexes []uint64
		for _, e := range entries {
			indexes = append(indexes, e.Index)
		}
		require.Equal(t, []uint64{2, 3, 5, 6}, indexes)

		_, err = r.ReadUpTo(t.Context(), "n2", 2, replica.Position{Index: 6, Term: 3})
		require.ErrorContains(t, err, "lacks entry 6 of term 3")
		_, err = r.ReadUpTo(t.Context(), "n2", 2, replica.Position{Index: 8, Term: 2})
		require.ErrorContains(t, err, "lacks entry 8 of term 2")
	})
}
