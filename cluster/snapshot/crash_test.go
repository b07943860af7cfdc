package snapshot

import (
	"errors"
	"fmt"
	"io"
	"log/slog"
	"slices"
	"syscall"
	"testing"

	"github.com/hashicorp/raft"
	"github.com/stretchr/testify/require"

	"penstock/cluster/datadir"
	"penstock/cluster/hraft"
	"penstock/internal/vfs"
	"penstock/internal/vfs/crashtest"
	"penstock/internal/vfs/errfs"
	"penstock/internal/vfs/memfs"
)

// emptyLog is a log without entries, whose base can move.
type emptyLog struct {
	hraft.Log
	base uint64
}

func (l *emptyLog) Base() (uint64, uint64)         { return l.base, 1 }
func (l *emptyLog) LastIndex() (uint64, error)     { return l.base, nil }
func (l *emptyLog) GetLog(uint64, *raft.Log) error { return raft.ErrLogNotFound }
func (l *emptyLog) Reset(index, _ uint64) error    { l.base = index; return nil }

// indexState is a state that consists of its applied index.
type indexState struct {
	State
	index uint64
}

func (s *indexState) Applied() (uint64, uint64) { return s.index, 1 }
func (s *indexState) Checkpoint() error         { return nil }
func (s *indexState) Restore(r io.Reader) error { _, err := fmt.Fscan(r, &s.index); return err }

// openStore opens the store on a disk, and fails the test if it finds a damaged snapshot.
func openStore(t *testing.T, fsys vfs.FS) *Store {
	s, err := Open(datadir.Dir{FS: fsys, Path: "/"}, hraft.NewLogStore(&emptyLog{}), checksumOnly, slog.New(slog.DiscardHandler),
		func() { t.Error("a damaged snapshot became visible") })
	require.NoError(t, err)
	return s
}

// takenLocally is the label of a snapshot that was not received from a leader.
const takenLocally = 0

// saveSnapshot writes a snapshot of the state at index.
func saveSnapshot(s *Store, index, label uint64) error {
	sink, err := s.Create(raft.SnapshotVersionMax, label, 1, raft.Configuration{}, 1, nil)
	if err != nil {
		return err
	}

	if label == takenLocally {
		err = sink.(*Sink).Local(index, 1, s.Generation())
	} else {
		_, err = sink.Write(EncodeStateHeader(index, 1))
	}

	_, body := fmt.Fprintf(sink, "%3000d", index) // several sectors, so it can tear
	return errors.Join(err, body, sink.Close())
}

func completeInstall(s *Store) error {
	f, data, err := s.OpenData(s.Newest())
	if err != nil {
		return err
	}
	defer f.Close()
	_, err = s.CompleteInstall(&indexState{}, s.Pending(), data)
	return err
}

// snapshotIndexes returns the applied index of each snapshot, newest first.
func snapshotIndexes(s *Store) (all []uint64) {
	for _, m := range s.All() {
		all = append(all, m.StateIndex)
	}
	return all
}

func diskWithTwoSnapshots(t *testing.T) *memfs.FS {
	disk := memfs.New()
	s := openStore(t, disk)
	require.NoError(t, errors.Join(saveSnapshot(s, 10, takenLocally), saveSnapshot(s, 20, takenLocally)))
	return disk
}

// The store has snapshots at 10 and 20, and takes one at 30. A crash or an I/O error at any step leaves at least two
// intact snapshots, and exactly the newest two if the call succeeded (done).
func TestAFaultAtAnyStepOfASnapshotLeavesTwoGoodOnes(t *testing.T) {
	take := func(fsys vfs.FS) error { return saveSnapshot(openStore(t, fsys), 30, takenLocally) }

	crashtest.Run(t, diskWithTwoSnapshots(t), take, func(after vfs.FS, done bool) {
		// A fault may come before the new snapshot appears, or before the oldest is removed.
		allowed := [][]uint64{{30, 20}}
		if !done {
			allowed = append(allowed, []uint64{20, 10}, []uint64{30, 20, 10})
		}
		require.Contains(t, allowed, snapshotIndexes(openStore(t, after)))
	})
}

// A leader sends a snapshot under an index (the label) below that of its state, because the entries in between hold
// undelivered events. However the installation is interrupted, Raft must resume from the label, or the node would never
// receive those entries.
func TestAfterAFaultAtAnyStepOfAnInstallRaftStartsFromTheLabel(t *testing.T) {
	const label, state = 40, 50
	install := func(fsys vfs.FS) error {
		s := openStore(t, fsys)
		if err := saveSnapshot(s, state, label); err != nil {
			return err
		}
		return completeInstall(s)
	}

	crashtest.Run(t, diskWithTwoSnapshots(t), install, func(after vfs.FS, done bool) {
		s := openStore(t, after)
		if !done && slices.Equal(snapshotIndexes(s), []uint64{20, 10}) {
			return // the install never became visible
		}

		start, _ := s.Start()
		require.EqualValues(t, label, start)

		// The next start completes an interrupted installation.
		if !done && s.Pending().Phase == PhaseInstalling {
			require.NoError(t, completeInstall(s))
		}
		require.Equal(t, []uint64{state}, snapshotIndexes(s))
		require.EqualValues(t, state, s.Pending().Until)
	})
}

// The node keeps running after such an error, and the next leader may send entries instead of another snapshot. A marker that
// was left behind would then never end.
func TestAnInstallationThatFailsToStoreItsSnapshotChangesNothing(t *testing.T) {
	faults := map[string]func() errfs.Injector{
		"the rename fails":         func() errfs.Injector { return errfs.OnNth(errfs.Rename, "*.snap", 1, syscall.EIO, nil) },
		"the directory sync fails": func() errfs.Injector { return errfs.OnNth(errfs.SyncDir, "snapshots", 1, syscall.EIO, nil) },
	}

	for name, fault := range faults {
		for _, catchingUp := range []bool{false, true} {
			t.Run(fmt.Sprintf("%s, catching up: %t", name, catchingUp), func(t *testing.T) {
				disk := diskWithTwoSnapshots(t)
				fsys := errfs.Wrap(disk, nil)
				s := openStore(t, fsys)
				if catchingUp {
					require.NoError(t, errors.Join(saveSnapshot(s, 50, 40), completeInstall(s)))
				}
				marker, snapshots := s.Pending(), snapshotIndexes(s)

				fsys.Set(fault())
				require.ErrorIs(t, saveSnapshot(s, 70, 60), syscall.EIO)

				restarted := openStore(t, disk.CrashClone(0, 0))
				for _, store := range []*Store{s, restarted} {
					require.Equal(t, marker, store.Pending())
					require.Equal(t, snapshots, snapshotIndexes(store))
				}
			})
		}
	}
}
