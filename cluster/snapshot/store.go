package snapshot

import (
	"errors"
	"fmt"
	"io"
	"log/slog"
	"os"
	"path/filepath"
	"slices"
	"sort"
	"strings"
	"sync"
	"time"

	"github.com/hashicorp/raft"

	"penstock/cluster/datadir"
	"penstock/cluster/hraft"
	"penstock/internal/chaos"
)

// State is the replicated state, as far as snapshots need it.
type State interface {
	Applied() (index, term uint64)
	// Restore replaces the state; Checkpoint makes it durable.
	Restore(r io.Reader) error
	Checkpoint() error
	// Floor is the lowest index whose entry is still needed, Horizon the lowest that is still readable;
	// Horizon <= Floor.
	Floor() uint64
	Horizon() uint64
}

// Store implements raft.SnapshotStore over the two newest snapshots. It is safe for concurrent use.
//
// List reports a snapshot's true applied index A, so that a restart replays from there. Open, which a
// leader calls to send a snapshot, reports the label L = min(floor-1, A) and pins the floor at L. The
// receiver installs the state and then gets every entry from L+1 on, with the payloads that are still
// needed. Its state machine skips the entries up to A.
//
// For a received snapshot, both report the label until the local log has reached A.
type Store struct {
	Dir        datadir.Dir // of the snapshot files
	Log        *hraft.LogStore
	Floor      *Floor
	checkState StateCheck
	markerFile datadir.Sealed
	logger     *slog.Logger
	onDamage   func() // if set, called for each snapshot that is set aside

	// BeforeLoss is called before an installation clears entries up to last that may be committed. It must record that
	// durably. The owner of the store sets it, like Floor.
	BeforeLoss func(last uint64) error

	mu struct {
		sync.Mutex
		snaps  []*Meta // newest state first
		marker *Marker
		gen    uint64 // raised by each installation: a local snapshot begun before it is rejected
		tmp    uint64
	}
}

// KeepSnapshots is the number of snapshots that a node retains.
const KeepSnapshots = 2

// Open loads the snapshots of a data directory. It sets damaged ones aside and removes temporary files.
func Open(dataDir datadir.Dir, log *hraft.LogStore, checkState StateCheck, logger *slog.Logger, onDamage func()) (*Store, error) {
	s := &Store{
		Dir:        datadir.Dir{FS: dataDir.FS, Path: dataDir.Join("snapshots")},
		Log:        log,
		checkState: checkState,
		markerFile: MarkerFile(dataDir),
		logger:     logger,
		onDamage:   onDamage,
	}
	if err := s.Dir.FS.MkdirAll(s.Dir.Path, 0o700); err != nil {
		return nil, fmt.Errorf("make snapshot directory: %w", err)
	}
	if err := s.markerFile.Load(&s.mu.marker); err != nil && !errors.Is(err, os.ErrNotExist) {
		return nil, err
	}

	entries, err := s.Dir.FS.ReadDir(s.Dir.Path)
	if err != nil {
		return nil, fmt.Errorf("read snapshot directory: %w", err)
	}
	for _, e := range entries {
		path := s.Dir.Join(e.Name())
		switch filepath.Ext(e.Name()) {
		case ".tmp":
			if err := s.Dir.FS.Remove(path); err != nil {
				return nil, fmt.Errorf("remove left-over snapshot: %w", err)
			}
		case ".snap":
			if err := s.load(path); err != nil {
				return nil, err
			}
		}
	}

	s.sortLocked()
	return s, nil
}

// load verifies a snapshot file and adds it to the store, or sets it aside if it is damaged.
func (s *Store) load(path string) error {
	m, err := readSnapMeta(s.Dir.FS, path)
	if err == nil {
		err = checkData(s.Dir.FS, path, m, s.checkState)
	}
	if errors.Is(err, datadir.ErrDamaged) {
		return s.setAside(path, err)
	}
	if err != nil {
		return err
	}

	m.ID = strings.TrimSuffix(filepath.Base(path), ".snap")
	s.mu.snaps = append(s.mu.snaps, m)
	return nil
}

// setAside renames a damaged file, so that it is no longer used but can still be inspected.
func (s *Store) setAside(path string, why error) error {
	s.logger.Error("a damaged snapshot is set aside", "path", path, "error", why)
	if s.onDamage != nil {
		s.onDamage()
	}
	if err := s.Dir.FS.Rename(path, path+".damaged"); err != nil {
		return fmt.Errorf("set a damaged snapshot aside: %w", err)
	}
	return s.Dir.Sync()
}

// Drop removes a damaged or missing snapshot from the list. No log is released until there are two again.
func (s *Store) Drop(m *Meta, why error) {
	s.mu.Lock()
	defer s.mu.Unlock()

	i := slices.Index(s.mu.snaps, m)
	if i < 0 {
		return
	}

	s.mu.snaps = slices.Delete(slices.Clone(s.mu.snaps), i, i+1)
	if err := s.setAside(s.Path(m.ID), why); err != nil {
		s.logger.Error("snapshot", "error", err)
	}
}

// Retire sets aside the snapshots whose state ends before index.
func (s *Store) Retire(index uint64) error {
	s.mu.Lock()
	defer s.mu.Unlock()

	kept := make([]*Meta, 0, len(s.mu.snaps))
	for _, m := range s.mu.snaps {
		if m.StateIndex >= index {
			kept = append(kept, m)
			continue
		}
		s.logger.Warn("setting aside a snapshot that predates the lost entries", "snapshot", m.ID, "state", m.StateIndex, "lost_to", index)
		if err := s.Dir.FS.Rename(s.Path(m.ID), s.Path(m.ID)+".before-lost"); err != nil {
			return fmt.Errorf("set aside a snapshot that predates the lost entries: %w", err)
		}
	}

	s.mu.snaps = kept
	return s.Dir.Sync()
}

// All returns the snapshots, newest first.
func (s *Store) All() []*Meta {
	s.mu.Lock()
	defer s.mu.Unlock()
	return slices.Clone(s.mu.snaps)
}

// Scrub reads every snapshot from disk and sets the damaged ones aside.
func (s *Store) Scrub() {
	for _, m := range s.All() {
		s.dropIfDamaged(m, verifySnapshot(s.Dir.FS, s.Path(m.ID), s.checkState))
	}
}

// dropIfDamaged drops a snapshot if err says that it is damaged or missing. The older snapshot then takes its place, and a
// new one becomes due.
func (s *Store) dropIfDamaged(m *Meta, err error) {
	if errors.Is(err, datadir.ErrDamaged) || errors.Is(err, os.ErrNotExist) {
		s.Drop(m, err)
	}
}

// Start is the (index, term) that Raft starts from; zero when there is no snapshot.
func (s *Store) Start() (index, term uint64) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if len(s.mu.snaps) == 0 {
		return 0, 0
	}
	return s.startIndexLocked(s.mu.snaps[0])
}

func (s *Store) sortLocked() {
	sort.Slice(s.mu.snaps, func(i, j int) bool { return s.mu.snaps[i].StateIndex > s.mu.snaps[j].StateIndex })
}

// Path returns the path of a snapshot's file.
func (s *Store) Path(id string) string { return s.Dir.Join(id + ".snap") }

// OpenData verifies the checksum of a snapshot's data and opens it for a restore, which verifies the state by itself. The
// caller must close the file.
func (s *Store) OpenData(m *Meta) (file io.Closer, data io.Reader, err error) {
	return openData(s.Dir.FS, s.Path(m.ID), m, checksumOnly)
}

// openForCopy opens the data of a snapshot that is about to leave this node. It verifies the state too, and drops the
// snapshot if it is damaged, so that it is not offered again.
func (s *Store) openForCopy(m *Meta) (file io.Closer, data *io.SectionReader, err error) {
	file, data, err = openData(s.Dir.FS, s.Path(m.ID), m, s.checkState)
	s.dropIfDamaged(m, err)
	return file, data, err
}

// Newest returns the newest snapshot, or nil.
func (s *Store) Newest() *Meta {
	s.mu.Lock()
	defer s.mu.Unlock()
	if len(s.mu.snaps) == 0 {
		return nil
	}
	return s.mu.snaps[0]
}

// Behind returns the index of the older snapshot, up to which log may be deleted. It returns false if there
// are fewer than two.
func (s *Store) Behind() (uint64, bool) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if len(s.mu.snaps) < KeepSnapshots {
		return 0, false
	}
	return s.mu.snaps[KeepSnapshots-1].StateIndex, true
}

// Oldest returns the index of the oldest snapshot. It returns false if there is none.
func (s *Store) Oldest() (uint64, bool) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if len(s.mu.snaps) == 0 {
		return 0, false
	}
	return s.mu.snaps[len(s.mu.snaps)-1].StateIndex, true
}

// Generation rises with each installation. A snapshot that was begun in an earlier one is rejected.
func (s *Store) Generation() uint64 {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.mu.gen
}

// startIndexLocked returns the position at which Raft starts if it restarts from m.
func (s *Store) startIndexLocked(m *Meta) (index, term uint64) {
	if k := s.mu.marker; k != nil && k.ID == m.ID {
		return k.LabelIndex, k.LabelTerm
	}
	return m.StateIndex, m.StateTerm
}

// List implements raft.SnapshotStore.
func (s *Store) List() ([]*raft.SnapshotMeta, error) {
	s.mu.Lock()
	defer s.mu.Unlock()

	out := make([]*raft.SnapshotMeta, 0, len(s.mu.snaps))
	for _, m := range s.mu.snaps {
		out = append(out, m.raftMeta(s.startIndexLocked(m)))
	}
	return out, nil
}

// Find returns a snapshot and the pending marker, if any. Both are nil if the snapshot does not exist.
func (s *Store) Find(id string) (*Meta, *Marker) {
	s.mu.Lock()
	defer s.mu.Unlock()
	for _, m := range s.mu.snaps {
		if m.ID == id {
			return m, s.mu.marker
		}
	}
	return nil, nil
}

// Open implements raft.SnapshotStore.
func (s *Store) Open(id string) (*raft.SnapshotMeta, io.ReadCloser, error) {
	m, marker := s.Find(id)
	if m == nil {
		return nil, nil, fmt.Errorf("open snapshot %s: there is none", id)
	}

	// Raft is opening the snapshot that it has just received, in order to restore it.
	if marker != nil && marker.ID == id && marker.Phase == PhaseInstalling {
		f, data, err := s.OpenData(m)
		if err != nil {
			return nil, nil, err
		}
		return m.raftMeta(marker.LabelIndex, marker.LabelTerm), &Reader{f: f, data: data}, nil
	}
	if marker != nil {
		return nil, nil, fmt.Errorf("open snapshot %s: an installation is still in progress", id)
	}

	label, term, pin, err := s.Floor.pin(m)
	if err != nil {
		return nil, nil, fmt.Errorf("label snapshot %s: %w", id, err)
	}

	f, data, err := s.openForCopy(m)
	if err != nil {
		pin.release()
		return nil, nil, err
	}
	return m.raftMeta(label, term), &Reader{f: f, data: data, pin: pin}, nil
}

// Reader reads the data of one snapshot. Closing it releases the pin, unless a transfer took it over.
type Reader struct {
	f    io.Closer
	data io.Reader
	pin  *floorPin // nil when restoring a snapshot that this node has received
}

// Read implements io.Reader. Each read counts as progress of the transfer.
func (r *Reader) Read(p []byte) (int, error) {
	n, err := r.data.Read(p)
	if r.pin != nil {
		r.pin.read(err)
	}
	return n, err
}

// Assign names the peer that the snapshot is sent to, once the transfer begins.
func (r *Reader) Assign(peer string) {
	if r.pin != nil {
		r.pin.assign(peer)
	}
}

// Close closes the file. The floor stays pinned until the receiver catches up or stalls.
func (r *Reader) Close() error {
	if r.pin != nil {
		r.pin.readerClosed()
	}
	return r.f.Close()
}

// Create implements raft.SnapshotStore. Raft calls it for local and for received snapshots; see Sink.Local.
func (s *Store) Create(version raft.SnapshotVersion, index, term uint64, conf raft.Configuration, confIndex uint64, _ raft.Transport) (raft.SnapshotSink, error) {
	if version != 1 {
		return nil, fmt.Errorf("create snapshot: version %d", version)
	}

	s.mu.Lock()
	s.mu.tmp++
	name := fmt.Sprintf("%d-%d.tmp", time.Now().UnixNano(), s.mu.tmp)
	s.mu.Unlock()

	w, err := newSnapWriter(s.Dir.FS, s.Dir.Join(name))
	if err != nil {
		return nil, err
	}
	return &Sink{
		store: s,
		w:     w,
		tmp:   s.Dir.Join(name),
		gen:   s.Generation(),
		Meta: Meta{
			LabelIndex:         index,
			LabelTerm:          term,
			Configuration:      raft.EncodeConfiguration(conf),
			ConfigurationIndex: confIndex,
		},
	}, nil
}

// forwardLocked rejects a local snapshot if it is no newer than the stored ones, or was begun before an
// installation.
func (s *Store) forwardLocked(m *Meta, gen uint64) error {
	if gen != s.mu.gen || (len(s.mu.snaps) > 0 && s.mu.snaps[0].StateIndex >= m.StateIndex) {
		return fmt.Errorf("close snapshot at %d: %w", m.StateIndex, ErrBackwards)
	}
	return nil
}

// put makes a finished file visible.
func (s *Store) put(tmp string, m *Meta, gen uint64, marker *Marker) error {
	// Hold the lock during I/O, so that Raft never sees a partial update. It rarely lists or opens snapshots.
	s.mu.Lock()
	defer s.mu.Unlock()

	earlier := s.mu.marker
	if marker == nil {
		if err := s.forwardLocked(m, gen); err != nil {
			return err
		}
	} else {
		if err := s.markerFile.Save(marker); err != nil {
			return err
		}
		s.mu.marker = marker
		s.mu.gen++
	}

	if err := s.renameDurably(tmp, m.ID); err != nil {
		if marker != nil {
			return errors.Join(err, s.withdrawLocked(m.ID, earlier))
		}
		return err
	}

	s.mu.snaps = append(s.mu.snaps, m)
	s.sortLocked()
	if marker != nil {
		// The other snapshots are removed when the installation completes.
		return nil
	}

	for len(s.mu.snaps) > KeepSnapshots {
		last := s.mu.snaps[len(s.mu.snaps)-1]
		if err := s.Dir.Remove(last.ID + ".snap"); err != nil {
			return fmt.Errorf("remove old snapshot: %w", err)
		}
		s.mu.snaps = s.mu.snaps[:len(s.mu.snaps)-1]
	}
	return nil
}

// renameDurably gives a finished file the name of snapshot id.
func (s *Store) renameDurably(tmp, id string) error {
	chaos.Point("cluster.before_snapshot_rename")
	if err := s.Dir.FS.Rename(tmp, s.Path(id)); err != nil {
		return fmt.Errorf("rename snapshot: %w", err)
	}

	chaos.Point("cluster.before_snapshot_directory_sync")
	return s.Dir.Sync()
}
