package rescue

import (
	"errors"
	"fmt"
	"log/slog"
	"os"
	"slices"

	"github.com/hashicorp/raft"

	"penstock/cluster/datadir"
	"penstock/cluster/hraft"
	"penstock/cluster/replica"
	"penstock/cluster/uid"
)

// RecoverConfig says what one node is to be recovered from. Its directory is locked and its log and state are open, by the caller.
type Config struct {
	NodeID, Name, DataDir string
	// Lost are the entries of the log that cannot be read; Last 0: nobody knows how many from First on.
	Lost []LostEntries
	// Unknown is the first entry above the state that this version cannot apply, when the operator has the log cut there; nil: it is not.
	Unknown *UnknownEntry
	// Mark is how far the log's own mark says that it reached, when damage was or is at its end; 0: nothing is known to be cut off.
	Mark uint64
	// Anew gives a log that holds what can be read of this one up to an index, and something in the place of each entry that is lost. It is asked for
	// when there are Holes, before anything is changed; the caller puts it in the place of this one once Recover is done.
	Anew   func(found Recovery, last uint64) (replica.Log, error)
	Logger *slog.Logger
}

// recovering is a node's directory opened for it.
type recovering struct {
	replica *replica.Replica
	cfg     Config
	plan    *Recovery
	kept    replica.Log // what is the log afterwards
	// noted is how far this node knows its log to have gone, when that is further than it goes: an older log that was put back has a mark of its own.
	noted replica.Position
}

// PlanRecover looks at what a node holds and changes nothing. Whoever opened the log noted the doubt of one whose mark is lost (NoteDoubt).
func Plan(cfg Config, log replica.Log, sm replica.StateMachine) (*Recovery, error) {
	r, err := openRecovering(cfg, log, sm)
	if err != nil {
		return nil, fmt.Errorf("recover from %s: %w", cfg.DataDir, err)
	}
	defer r.replica.Close()
	return r.plan, nil
}

// Recover makes the node the only voter of a cluster with a new id, which keeps everything that its log and its state hold. Repeated
// after a crash it does what is left. Raft must not have been started over the log since it was opened.
func Recover(cfg Config, log replica.Log, sm replica.StateMachine) (*Recovery, error) {
	r, err := openRecovering(cfg, log, sm)
	if err != nil {
		return nil, fmt.Errorf("recover from %s: %w", cfg.DataDir, err)
	}
	defer r.replica.Close()
	if err := r.rewriteLog(); err != nil {
		return r.plan, fmt.Errorf("recover from %s: %w; nothing was changed", cfg.DataDir, err)
	}
	if err := r.do(); err != nil {
		return r.plan, fmt.Errorf("recover from %s: %w; recovering again does what is left", cfg.DataDir, err)
	}
	return r.plan, nil
}

func openRecovering(cfg Config, log replica.Log, sm replica.StateMachine) (*recovering, error) {
	if cfg.Logger == nil {
		cfg.Logger = slog.New(slog.DiscardHandler)
	}
	rep, damaged, err := replica.OpenDamaged(replica.Config{
		Dir: datadir.OnDisk(cfg.DataDir), NodeID: cfg.NodeID, Name: cfg.Name, Logger: cfg.Logger,
		Fatal:     func(_ int, err error) { cfg.Logger.Error("recover", "error", err) },
		PeerMoved: func(string) {}, SnapshotDamaged: func() {},
	}, log, sm)
	if err != nil {
		return nil, err
	}
	r := &recovering{replica: rep, cfg: cfg, plan: &Recovery{Rebuilt: damaged}, kept: log}
	if err := r.inspect(); err != nil {
		rep.Close()
		return nil, err
	}
	return r, nil
}

// writeAnew has a log without holes written beside one with some. When that fails, for want of space, say, nothing has been changed. The state is
// brought up to the newest snapshot before, as by a start: it says from where on the log is needed.
func (r *recovering) rewriteLog() (err error) {
	if len(r.plan.Holes) == 0 {
		return nil
	}
	if newest := r.replica.Snapshots.Newest(); newest != nil {
		if err := r.replica.RestoreFrom(newest); err != nil {
			return err
		}
	}
	r.kept, err = r.cfg.Anew(*r.plan, r.plan.cut)
	return err
}

// do changes the directory. The identity comes first: once this node leads alone, nodes of the old cluster must not be taken for its own.
//
//	new cluster id → damaged files made anew → nothing to catch up with → log settled → doubt forgotten → term raised → entry that makes this node the only voter → book
func (r *recovering) do() error {
	id := uid.New()
	r.plan.NewClusterID = id.String()
	if err := r.replica.Identity.Update(func(i *replica.Identity) {
		i.Supersedes = slices.Compact(append(i.Supersedes, i.ClusterID))
		i.ClusterID, i.Bootstrap = id, nil
	}); err != nil {
		return err
	}
	if err := r.rebuild(); err != nil {
		return err
	}
	if err := r.replica.Snapshots.ForgetMarker(); err != nil { // nobody is left who could send the rest of the log
		return err
	}
	if err := r.removeDamage(); err != nil {
		return err
	}
	if err := r.forgetDoubt(); err != nil {
		return err
	}
	term := r.plan.Term + 1
	if err := r.replica.Stable.SetUint64([]byte("CurrentTerm"), term); err != nil {
		return err
	}
	conf := r.onlyVoter()
	entry := &raft.Log{Index: r.plan.cut + 1, Term: term, Type: raft.LogConfiguration, Data: raft.EncodeConfiguration(conf)}
	if err := r.kept.StoreLogs([]*raft.Log{entry}); err != nil {
		return fmt.Errorf("write the entry that makes this node the only voter: %w", err)
	}
	r.plan.ConfigIndex = entry.Index
	return r.replica.Peers.ForceConfiguration(conf, entry.Index) // the cut may have removed the last configuration
}

// onlyVoter is the configuration with this node alone.
func (r *recovering) onlyVoter() raft.Configuration {
	return raft.Configuration{Servers: []raft.Server{{Suffrage: raft.Voter, ID: raft.ServerID(r.cfg.NodeID), Address: raft.ServerAddress(r.cfg.NodeID)}}}
}

// rebuild puts damaged files aside. The vote is made anew here, what is known of the others when it is written next.
func (r *recovering) rebuild() (err error) {
	for _, name := range r.plan.Rebuilt {
		if err := r.replica.Dir.Rename(name, fmt.Sprintf("%s.damaged-%d", name, r.plan.At.UnixNano())); err != nil && !errors.Is(err, os.ErrNotExist) {
			return fmt.Errorf("put a damaged file aside: %w", err)
		}
	}
	if r.replica.Stable == nil {
		r.replica.Stable, err = hraft.OpenStable(r.cfg.DataDir, true, r.replica.Fatal)
	}
	return err
}

// forgetDoubt: whether entries are missing is what the operator decided on. What the log's mark says of it would raise the doubt again at the next start,
// which a cluster of one refuses.
func (r *recovering) forgetDoubt() error {
	if err := r.kept.GiveUp(); err != nil {
		return fmt.Errorf("give up what was cut off the log: %w", err)
	}
	return r.replica.Doubt.End()
}

func (r *recovering) removeDamage() error {
	if len(r.plan.Holes) > 0 {
		return r.coverHoles()
	}
	if r.plan.CutAt == 0 {
		return nil
	}
	if err := r.kept.CutAt(r.plan.CutAt, 0); err != nil {
		return fmt.Errorf("cut the log at %d: %w", r.plan.CutAt, err)
	}
	return nil
}

// coverHoles makes sure that a snapshot reaches the state, since Raft reads every entry behind the newest one at its start, and that none ends
// before a hole: whoever began from it would lack what the lost entries did, and never know.
func (r *recovering) coverHoles() error {
	newest := r.replica.Snapshots.Newest()
	if applied, _ := r.replica.State.Applied(); newest == nil || newest.StateIndex < applied {
		if err := r.replica.WriteSnapshot(r.onlyVoter(), applied); err != nil {
			return err
		}
	}
	last := uint64(0)
	for _, h := range r.plan.Holes {
		last = max(last, h.Last)
	}
	return r.replica.Snapshots.Retire(last)
}
