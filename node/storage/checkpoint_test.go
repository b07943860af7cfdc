package storage

import (
	"bytes"
	"io"
	"log/slog"
	"math"
	"os"
	"path/filepath"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"penstock/fsm"
	"penstock/fsm/checkpoint"
)

// stateOnly is a Storage without a log, on a disk whose free space the test decides.
type stateOnly struct {
	*Storage
	path  string
	space int64
	lines bytes.Buffer
}

func newStateOnly(t *testing.T) *stateOnly {
	s := &stateOnly{Storage: &Storage{}, path: filepath.Join(t.TempDir(), checkpointName), space: math.MaxInt64}
	s.log = slog.New(slog.NewTextHandler(&s.lines, nil))

	var err error
	s.store, err = checkpoint.Open(s.path, checkpoint.Config{FreeSpace: func() int64 { return s.space }})
	require.NoError(t, err)
	s.Machine, err = fsm.Open(s.store, fsm.Config{})
	require.NoError(t, err)

	remember(t, s.Machine, 0)
	require.NoError(t, s.checkpoint())
	return s
}

// damage changes the name of the cluster in the file, and lets a snapshot find that.
func (s *stateOnly) damage(t *testing.T) {
	content, err := os.ReadFile(s.path)
	require.NoError(t, err)
	file, err := os.OpenFile(s.path, os.O_WRONLY, 0)
	require.NoError(t, err)
	defer file.Close()
	_, err = file.Write(bytes.ReplaceAll(content, []byte("space"), []byte("spade")))
	require.NoError(t, err)

	snapshot, err := s.Machine.Snapshot()
	require.NoError(t, err)
	defer snapshot.Close()
	_, err = snapshot.WriteTo(io.Discard)
	require.ErrorIs(t, err, fsm.ErrDamaged)
}

func TestADamagedCheckpointIsRewrittenAtABoundedRate(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s := newStateOnly(t)
		defer s.CloseFiles()

		s.damage(t)
		require.NoError(t, s.checkpoint(), "the first rewrite doesn't wait")

		s.damage(t)
		time.Sleep(minRewritePause - time.Second)
		require.ErrorIs(t, s.checkpoint(), fsm.ErrDamaged)
		time.Sleep(time.Second)
		require.NoError(t, s.checkpoint())

		require.Equal(t, 2, bytes.Count(s.lines.Bytes(), []byte("level=ERROR")), "one line for each damage")
	})
}

func TestADamagedCheckpointWaitsForSpace(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s := newStateOnly(t)
		defer s.CloseFiles()
		s.damage(t)

		s.space = 0
		require.ErrorIs(t, s.checkpoint(), fsm.ErrNoSpace)
		require.NoError(t, s.Machine.Err())

		s.space = math.MaxInt64
		time.Sleep(minRewritePause)
		require.NoError(t, s.checkpoint())
		require.NoError(t, s.Machine.CheckpointDamage())
	})
}

func TestAStopIsCleanAlthoughTheCheckpointIsStillDamaged(t *testing.T) {
	s := newStateOnly(t)
	s.damage(t)
	s.space = 0

	require.NoError(t, s.CloseFiles())
}
