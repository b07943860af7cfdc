package replica

import (
	"errors"
	"fmt"
	"io"
	"io/fs"
	"log/slog"

	"penstock/cluster/datadir"
	"penstock/cluster/hraft"
	"penstock/cluster/snapshot"
	"penstock/internal/vfs"
)

// StateMachine is the replicated state. Apply is called from one goroutine, in index order; the rest from any.
type StateMachine interface {
	// Apply returns one result per command, or nil results when index was applied before. An error ends the process.
	Apply(index, term uint64, data []byte) ([][]byte, error)
	Applied() (index, term uint64)
	// OwnersIndex returns an index at or after the last applied move of an emitter.
	OwnersIndex() uint64
	// Stamp is the stamp of the last applied entry, unix nanoseconds.
	Stamp() int64

	Checkpoint() error
	Restore(r io.Reader) error
	Snapshot() (Snapshot, error)
	// VerifySnapshot is a snapshot.StateCheck.
	VerifySnapshot(r io.Reader) error

	// Floor is the lowest index whose entry is still needed, Horizon the lowest that is still readable; Horizon <= Floor.
	Floor() uint64
	Horizon() uint64
}

// Snapshot is a frozen view of the state machine.
type Snapshot interface {
	Index() uint64
	Term() uint64
	io.WriterTo
	Close() error
}

// Config describes the data directory to open. All fields are required.
type Config struct {
	Dir          datadir.Dir
	NodeID, Name string // of the node and its cluster; a directory with other names is rejected
	Single       bool   // the node is configured as a cluster of one
	Certified    bool   // peers prove their names with certificates, so a node may return under a new voter id
	Logger       *slog.Logger

	Fatal           func(exitCode int, err error) // called when a vote or a peer cannot be saved
	PeerMoved       func(id string)               // called when a peer's Raft address changes
	SnapshotDamaged func()                        // called for each damaged snapshot
}

// Replica is everything that one node stores. Its parts are safe for concurrent use. The methods that check,
// cut or restore them may only run while Raft is stopped.
type Replica struct {
	Config
	Identity  *IdentityFile
	Peers     *PeerStore
	Doubt     *Doubt
	Stable    *hraft.StableStore // term and vote
	WAL       Log                // reads return damage as an error
	Log       *hraft.LogStore    // the same log as Raft sees it: reads wait for a repair
	Snapshots *snapshot.Store
	Floor     *snapshot.Floor
	State     StateMachine
}

// Open opens the directory, and gives it an identity if it is empty. The caller holds the directory's lock,
// and keeps ownership of log and state. Call Check before Raft starts.
func Open(cfg Config, log Log, state StateMachine) (*Replica, error) {
	r := &Replica{Config: cfg, WAL: log, Log: hraft.NewLogStore(log), State: state}
	if err := r.open(); err != nil {
		r.Close()
		return nil, err
	}
	if err := r.checkFresh(); err != nil {
		r.Close()
		return nil, err
	}
	return r, nil
}

func (r *Replica) open() (err error) {
	if r.Identity, err = openIdentity(r.Dir, r.NodeID, r.Name, r.Certified && !r.Single); err != nil {
		return err
	}

	fresh := r.ClusterID().IsZero()
	if r.Doubt, err = OpenDoubt(r.Dir); err != nil {
		return err
	}

	if r.Peers, err = OpenPeers(r.Dir, r.NodeID, fresh, r.PeerMoved, r.Fatal); err != nil {
		return datadir.WithRemedy(err)
	}
	r.Peers.certified = r.Certified

	if err := r.openStable(fresh); err != nil {
		return err
	}

	// A dry run of "penstock cluster recover" may have recorded the doubt.
	if r.InDoubt() && r.OnlyVoter() {
		return datadir.OnlyCopy(r.Doubt.Note().Why)
	}
	return r.openSnapshots()
}

// OpenDamaged opens the directory for offline recovery, which can do without the peers and the vote. It
// returns the names of those two files if they are damaged or missing. Peers is then empty, or Stable nil.
func OpenDamaged(cfg Config, log Log, state StateMachine) (r *Replica, damaged []string, err error) {
	r = &Replica{Config: cfg, WAL: log, Log: hraft.NewLogStore(log), State: state}
	if r.Identity, err = ReadIdentity(r.Dir, r.NodeID, r.Name); err != nil {
		return nil, nil, err
	}
	if r.ClusterID().IsZero() {
		return nil, nil, errors.New("this node never belonged to a cluster: there is nothing to recover")
	}

	if r.Doubt, err = OpenDoubt(r.Dir); err != nil {
		return nil, nil, err
	}

	if r.Peers, err = OpenPeers(r.Dir, r.NodeID, false, r.PeerMoved, r.Fatal); errors.Is(err, datadir.ErrDamaged) {
		r.Peers = newPeerStore(r.Dir, r.NodeID, r.PeerMoved, r.Fatal)
		damaged = append(damaged, PeersName)
	} else if err != nil {
		return nil, nil, err
	}

	if r.Stable, err = hraft.OpenStable(r.Dir, false, r.Fatal); errors.Is(err, datadir.ErrDamaged) {
		damaged = append(damaged, hraft.StableName)
	} else if err != nil {
		return nil, nil, err
	}

	if err := r.openSnapshots(); err != nil {
		r.Close()
		return nil, nil, err
	}
	return r, damaged, nil
}

func (r *Replica) openSnapshots() (err error) {
	r.Snapshots, err = snapshot.Open(r.Dir, r.Log, r.State.VerifySnapshot, r.Logger, func() {
		r.SnapshotDamaged()
		r.MakeSnapshotDue()
	})
	if err != nil {
		return err
	}

	r.Floor = snapshot.NewFloor(r.Log, r.State, r.Snapshots, r.Logger)
	r.Snapshots.Floor = r.Floor
	r.Snapshots.BeforeLoss = r.doubtClearedLog
	return nil
}

// MakeSnapshotDue makes a running node take a snapshot soon, however little its log has grown.
func (r *Replica) MakeSnapshotDue() { r.Log.Grown.Store(1 << 60) }

// checkFresh rejects a directory that has a log or a state but no cluster id, which means that its identity file was
// replaced.
func (r *Replica) checkFresh() error {
	last, err := r.Log.LastIndex()
	if err != nil {
		return fmt.Errorf("read the end of the log: %w", err)
	}

	applied, _ := r.State.Applied()
	if r.ClusterID().IsZero() && (last > 0 || applied > 0 || r.Snapshots.Newest() != nil) {
		return datadir.Damaged("the log ends at %d and the state at %d, but the directory has no cluster id", last, applied)
	}
	return nil
}

// CheckFiles returns an error if the vote, the identity or the snapshot directory has been removed.
func (r *Replica) CheckFiles() error {
	if err := r.Stable.Place.CheckFile(r.Dir.FS.Stat, r.Stable.Path, r.Stable.Raw); err != nil {
		return err
	}

	for _, path := range []string{r.Identity.file.Path(), r.Snapshots.Dir.Path} {
		if _, err := r.Dir.FS.Stat(path); errors.Is(err, fs.ErrNotExist) {
			return fmt.Errorf("%s: %w", path, vfs.ErrMisplaced)
		}
	}

	for _, m := range r.Snapshots.All() {
		if _, err := r.Dir.FS.Stat(r.Snapshots.Path(m.ID)); errors.Is(err, fs.ErrNotExist) {
			// Dropping the snapshot causes a new one to be taken, unless it has been replaced in the meantime.
			r.Snapshots.Drop(m, err)
		}
	}
	return nil
}

// Close closes the stable store. Raft must have stopped, because it panics on a closed store.
func (r *Replica) Close() error {
	if r.Stable == nil {
		return nil
	}
	return r.Stable.Close()
}
