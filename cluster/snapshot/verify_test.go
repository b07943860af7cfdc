package snapshot

import (
	"bytes"
	"errors"
	"fmt"
	"io"
	"log/slog"
	"testing"
	"testing/iotest"

	"github.com/stretchr/testify/require"

	"penstock/cluster/datadir"
	"penstock/cluster/hraft"
	"penstock/internal/vfs/memfs"
)

var errWrongRows = errors.New("the rows don't match their hash")

// pickyState finds the state at one index damaged, although the checksums of its file are right.
type pickyState struct {
	needyState
	damaged  uint64
	verified int
}

func (s *pickyState) VerifySnapshot(r io.Reader) error {
	s.verified++

	var index uint64
	if _, err := fmt.Fscan(r, &index); err != nil {
		return err
	}
	if index == s.damaged {
		return errWrongRows
	}
	return nil
}

// pickyStore is a store with snapshots at 30 and 40, on a log that ends at 50.
type pickyStore struct {
	*Store
	state    *pickyState
	log      *spanLog
	setAside int
}

func newPickyStore(t *testing.T) *pickyStore {
	s := &pickyStore{
		state: &pickyState{needyState: needyState{indexState: indexState{index: 30}, floor: 21, horizon: 11}},
		log:   &spanLog{last: 50, term: 1},
	}
	s.open(t, datadir.Dir{FS: memfs.New(), Path: "/"})
	require.NoError(t, errors.Join(saveSnapshot(s.Store, 30, takenLocally), saveSnapshot(s.Store, 40, takenLocally)))
	return s
}

func (s *pickyStore) open(t *testing.T, dir datadir.Dir) {
	store, err := Open(dir, hraft.NewLogStore(s.log), s.state.VerifySnapshot, slog.New(slog.DiscardHandler), func() { s.setAside++ })
	require.NoError(t, err)
	store.Floor = NewFloor(store.Log, s.state, store, store.logger)
	s.Store = store
}

func TestASnapshotWithWrongRowsIsSetAsideBeforeAnyoneUsesIt(t *testing.T) {
	for name, use := range map[string]func(*testing.T, *pickyStore){
		"a start":   func(t *testing.T, s *pickyStore) { s.open(t, datadir.Dir{FS: s.Dir.FS, Path: "/"}) },
		"the scrub": func(t *testing.T, s *pickyStore) { s.Scrub() },
		"a transfer": func(t *testing.T, s *pickyStore) {
			_, _, err := s.Open(s.Newest().ID)
			require.ErrorIs(t, err, datadir.ErrDamaged)
			require.Zero(t, s.Floor.Pinned())
		},
		"a backup": func(t *testing.T, s *pickyStore) {
			_, err := s.Floor.Export(func() error { return nil })
			require.ErrorIs(t, err, datadir.ErrDamaged)
		},
	} {
		t.Run(name, func(t *testing.T) {
			s := newPickyStore(t)
			s.state.damaged = 40
			path := s.Path(s.Newest().ID)

			use(t, s)

			require.Equal(t, 1, s.setAside)
			require.EqualValues(t, 30, s.Newest().StateIndex, "the older snapshot takes its place")
			_, err := s.Dir.FS.Stat(path + ".damaged")
			require.NoError(t, err)
		})
	}
}

func TestAReceiverRejectsWrongRowsBeforeItWritesTheMarker(t *testing.T) {
	s := newPickyStore(t)
	s.state.damaged = 70

	require.ErrorIs(t, saveSnapshot(s.Store, 70, 60), datadir.ErrDamaged)

	// Nothing is left that a restart would install.
	files, err := s.Dir.FS.ReadDir(s.Dir.Path)
	require.NoError(t, err)
	require.Len(t, files, 2)
	require.Nil(t, s.Pending())
	s.open(t, datadir.Dir{FS: s.Dir.FS, Path: "/"})
	require.Nil(t, s.Pending())

	require.NoError(t, saveSnapshot(s.Store, 71, 60))
	require.NotNil(t, s.Pending())
}

func TestALocalSnapshotIsNotHashedASecondTime(t *testing.T) {
	require.Zero(t, newPickyStore(t).state.verified)
}

func TestAFailedReadDoesNotMakeASnapshotDamaged(t *testing.T) {
	data := io.MultiReader(bytes.NewReader(EncodeStateHeader(40, 1)), iotest.ErrReader(iotest.ErrTimeout))

	err := verifyData(data, 0, new(pickyState).VerifySnapshot)

	require.ErrorIs(t, err, iotest.ErrTimeout)
	require.NotErrorIs(t, err, datadir.ErrDamaged)
}
