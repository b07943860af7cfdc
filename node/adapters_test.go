package node

import (
	"log/slog"
	"testing"

	"github.com/hashicorp/raft"
	"github.com/stretchr/testify/require"

	"penstock/wal"
)

type committedUpTo uint64

func (c committedUpTo) Committed() uint64 { return uint64(c) }
func (committedUpTo) Repair(uint64)       {}

func TestAReaderGetsNoEntryThatTheLeaderMayStillReplace(t *testing.T) {
	log, err := wal.Open(t.TempDir(), wal.Config{SegmentBytes: wal.MinSegmentBytes, Logger: slog.New(slog.DiscardHandler)})
	require.NoError(t, err)
	defer log.Close()
	require.NoError(t, log.StoreLogs([]*raft.Log{{Index: 1, Term: 1}, {Index: 2, Term: 1}}))
	readable := readableLog{log, committedUpTo(1)}
	require.NoError(t, readable.GetLog(1, new(raft.Log)))
	require.ErrorIs(t, readable.GetLog(2, new(raft.Log)), raft.ErrLogNotFound)
}
