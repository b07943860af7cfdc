package storage

import (
	"fmt"
	"log/slog"
	"os"
	"path/filepath"
	"testing"
	"time"

	"github.com/hashicorp/raft"
	"github.com/prometheus/client_golang/prometheus"
	"github.com/stretchr/testify/require"

	"penstock/event"
	"penstock/fsm"
	"penstock/fsm/command"
	"penstock/internal/spec"
	"penstock/internal/testkit/mount"
	"penstock/internal/testkit/systems"
	"penstock/internal/vfs"
	"penstock/node/config"
)

// alone is the configuration of a cluster of one.
func alone(t *testing.T) config.Config {
	c := config.Default()
	c.Node.ID, c.Node.DataDir = "n1", t.TempDir()
	c.WAL.Storage, c.WAL.SegmentBytes = config.StorageDisk, 1<<20
	return c
}

// fillBut takes all but so many bytes of the disk.
func fillBut(t *testing.T, dir string, left int64) {
	t.Helper()
	free, err := vfs.FreeBytes(vfs.OS, dir)
	require.NoError(t, err)
	require.Greater(t, free, left)
	require.NoError(t, os.WriteFile(filepath.Join(dir, "filler"), make([]byte, free-left), 0o600))
}

// remember fills the state's file by applying events with new producer ids. It bypasses the log.
func remember(t *testing.T, m *fsm.Machine, count int) {
	t.Helper()
	index, stamp := uint64(0), time.Date(2026, 1, 2, 3, 4, 5, 0, time.UTC).UnixNano()
	apply := func(cmd []byte) {
		index++
		stamp++
		_, err := m.Apply(index, 1, command.AppendEntry(nil, stamp, [][]byte{cmd}))
		require.NoError(t, err)
	}
	c := spec.Channel{Name: "c", Semantics: spec.AtLeastOnce, Order: spec.OrderNone}
	c.ApplyDefaults()
	require.NoError(t, c.Validate())
	key := event.HashKey{1}
	apply(command.Encode(command.ClusterInit{ClusterID: [16]byte{1}, Key: key, Name: "space"}))
	apply(command.Encode(command.ChannelPut{Spec: c.Canonical()}))
	info, ok := m.Channel("c")
	require.True(t, ok)
	events := make([]event.Event, 10_000)
	for n := 0; n < count; n += len(events) {
		for i := range events {
			events[i] = event.Event{ID: fmt.Sprint(n + i), Source: "/s", Type: "t", DataKind: event.DataJSON, Data: []byte(`1`)}
		}
		b, err := event.EncodeRequest(command.Encode(command.Request{Body: nil}), event.RequestHeader{ChannelIndex: info.Index, SpecVersion: info.Version}, key, events, nil, nil)
		require.NoError(t, err)
		apply(b)
	}
}

// A checkpoint waits if it does not fit beside the log's part of the disk. The node rejects events before that point.
// The log can still use all remaining space and its reserve. Once the log is closed, the checkpoint may use everything.
func TestACheckpointLeavesTheLogItsSpace(t *testing.T) {
	systems.Only(t)
	const segment = 4 << 20
	cfg := alone(t)
	cfg.WAL.SegmentBytes = segment
	dir := cfg.Node.DataDir
	mount.SmallDisk(t, dir, 96)
	fatal := func(code int, err error) { t.Errorf("fatal, exit code %d: %v", code, err) }
	s := New(cfg, Host{}, slog.New(slog.DiscardHandler), fatal)
	_, err := NewHome(s, prometheus.NewRegistry(), nil, nil).Open(t.Context())
	require.NoError(t, err)
	remember(t, s.Machine, 400_000)
	unsaved := s.Machine.Unsaved()
	require.Greater(t, unsaved, int64(5*segment))
	stats := s.WAL.Stats
	require.Eventually(t, func() bool { return stats().ReserveBytes == segment && stats().Spares == 1 }, time.Minute, 10*time.Millisecond)
	require.False(t, stats().LowWater)
	fillBut(t, dir, 7*segment/2) // more than the log's own low-water mark
	s.reserveStateSpace()
	require.Eventually(t, func() bool { return stats().LowWater }, time.Minute, 10*time.Millisecond)
	require.GreaterOrEqual(t, stats().LowWaterBytes, 2*segment+unsaved)

	require.ErrorIs(t, s.Machine.Checkpoint(), fsm.ErrNoSpace)
	require.EqualValues(t, segment, stats().ReserveBytes, "the reserve is the log's")
	for i := range uint64(70) { // of 15 in a segment: the newest, the one that is ready, the free space
		require.NoError(t, s.WAL.StoreLog(&raft.Log{Index: i + 1, Term: 1, Data: make([]byte, 255<<10)}))
	}
	require.ErrorIs(t, s.Machine.Checkpoint(), fsm.ErrNoSpace)
	require.NoError(t, os.Remove(filepath.Join(dir, "filler")))
	require.NoError(t, s.Machine.Checkpoint())
	s.reserveStateSpace()
	require.Eventually(t, func() bool { return !stats().LowWater }, time.Minute, 10*time.Millisecond)

	free, err := vfs.FreeBytes(vfs.OS, dir)
	require.NoError(t, err)
	require.LessOrEqual(t, s.SpaceForState(), free-segment)
	require.NoError(t, s.CloseFiles())
	require.Greater(t, s.SpaceForState(), free)
}

func TestDefaultLimitsAreFractionsOfTheDisk(t *testing.T) {
	systems.Only(t)
	cfg := alone(t)
	mount.SmallDisk(t, cfg.Node.DataDir, 1000)
	require.EqualValues(t, 600<<20, logLimit(cfg))
	require.EqualValues(t, 200<<20, DeadLetterLimit(cfg))
}
