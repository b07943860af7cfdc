package rescue

import (
	"errors"
	"fmt"
	"log/slog"
	"os"
	"slices"

	"github.com/hashicorp/raft"

	"penstock/cluster/hraft"
	"penstock/cluster/replica"
	"penstock/cluster/uid"
	"penstock/internal/vfs"
)

// Config describes the node to recover. The caller has locked its directory, and opened its log and state.
type Config struct {
	NodeID, Name, DataDir string
	FS                    vfs.FS // nil means vfs.OS

	// Certified makes Adopt create a random voter id. See replica.Config.
	Certified bool

	// Lost lists the unreadable entries. Last is 0 if the end of a range is unknown.
	Lost []LostEntries
	// Unknown is set if the operator wants the log cut at an entry that this version cannot apply.
	Unknown *UnknownEntry
	// Mark is the index in the log's mark if the end of the log is or was damaged, and 0 otherwise.
	Mark uint64

	// Rewrite returns a copy of the log up to last, with a placeholder for each lost entry. Recover calls it first if
	// there are holes. The caller puts the copy in place after Recover returns.
	Rewrite func(found Recovery, last uint64) (replica.Log, error)
	// FirstEntry returns the first entry of the new cluster for Recover. It is nil if there is none.
	FirstEntry func(id uid.ID) []byte

	Logger *slog.Logger
}

// recovering is a recovery in progress.
type recovering struct {
	replica *replica.Replica
	cfg     Config
	plan    *Recovery
	kept    replica.Log // the log that the node will use afterwards
	// noted is the end recorded in the peer store, if the log is shorter than that.
	noted replica.Position
}

// Plan reports the effects of Recover without making them. The caller notes a lost mark with replica.NoteDoubt.
func Plan(cfg Config, log replica.Log, sm replica.StateMachine) (*Recovery, error) {
	r, err := openRecovering(cfg, log, sm)
	if err != nil {
		return nil, fmt.Errorf("recover from %s: %w", cfg.DataDir, err)
	}
	defer r.replica.Close()
	return r.plan, nil
}

// Recover makes the node the only voter of a cluster with a new id, and keeps its log and state. It is safe to
// run again after a crash. Raft must not have run since the log was opened.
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
		return r.plan, fmt.Errorf("recover from %s: %w; run recover again to finish", cfg.DataDir, err)
	}
	return r.plan, nil
}

func openRecovering(cfg Config, log replica.Log, sm replica.StateMachine) (*recovering, error) {
	if cfg.Logger == nil {
		cfg.Logger = slog.New(slog.DiscardHandler)
	}

	rep, damaged, err := replica.OpenDamaged(cfg.replica(), log, sm)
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

// rewriteLog writes a copy of a log that has holes. It first restores the newest snapshot, because the state
// determines which entries are still needed.
func (r *recovering) rewriteLog() (err error) {
	if len(r.plan.Holes) == 0 {
		return nil
	}

	if newest := r.replica.Snapshots.Newest(); newest != nil {
		if err := r.replica.RestoreFrom(newest); err != nil {
			return err
		}
	}

	r.kept, err = r.cfg.Rewrite(*r.plan, r.plan.cut)
	return err
}

// do changes the directory. The new cluster id comes first, so that nodes of the old cluster are rejected.
//
//	new cluster id → new files → no installation → damage removed → doubt ended → term raised
//	→ entry that makes this node the only voter → peer store
func (r *recovering) do() error {
	id := uid.New()
	r.plan.NewClusterID = id.String()
	if err := r.replica.Identity.Update(func(i *replica.Identity) {
		i.Supersedes = slices.Compact(append(i.Supersedes, i.ClusterID))
		i.ClusterID = id
		i.Bootstrap = nil
	}); err != nil {
		return err
	}

	if err := r.rebuild(); err != nil {
		return err
	}

	// Abandon any installation, because no leader is left to send the rest of the log.
	if err := r.replica.Snapshots.ForgetMarker(); err != nil {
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
	entry := &raft.Log{
		Index: r.plan.cut + 1,
		Term:  term,
		Type:  raft.LogConfiguration,
		Data:  raft.EncodeConfiguration(conf),
	}
	entries := []*raft.Log{entry}
	if r.cfg.FirstEntry != nil {
		entries = append(entries, &raft.Log{
			Index: entry.Index + 1,
			Term:  term,
			Type:  raft.LogCommand,
			Data:  r.cfg.FirstEntry(id),
		})
	}

	if err := r.kept.StoreLogs(entries); err != nil {
		return fmt.Errorf("write the entry that makes this node the only voter: %w", err)
	}
	r.plan.ConfigIndex = entry.Index

	// The configuration must be forced, because the cut may have removed one with a higher index.
	return r.replica.Peers.ForceConfiguration(conf, entry.Index)
}

// onlyVoter is the configuration with this node alone.
func (r *recovering) onlyVoter() raft.Configuration {
	id := r.replica.VoterID()
	return raft.Configuration{Servers: []raft.Server{{Suffrage: raft.Voter, ID: raft.ServerID(id), Address: raft.ServerAddress(id)}}}
}

// rebuild renames damaged files and creates a new stable store. The peer store is written later.
func (r *recovering) rebuild() (err error) {
	for _, name := range r.plan.Rebuilt {
		if err := r.replica.Dir.Rename(name, fmt.Sprintf("%s.damaged-%d", name, r.plan.At.UnixNano())); err != nil && !errors.Is(err, os.ErrNotExist) {
			return fmt.Errorf("put a damaged file aside: %w", err)
		}
	}

	if r.replica.Stable == nil {
		r.replica.Stable, err = hraft.OpenStable(r.replica.Dir, true, r.replica.Fatal)
	}
	return err
}

// forgetDoubt accepts the loss. It also resets the log's mark, which would raise the doubt again at the next
// start.
func (r *recovering) forgetDoubt() error {
	if err := r.kept.GiveUp(); err != nil {
		return fmt.Errorf("give up the entries cut off the log: %w", err)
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

// coverHoles writes a current snapshot if there is none, and retires those that do not cover all holes. A node that started
// from an older one would silently miss the effects of the lost entries.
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
