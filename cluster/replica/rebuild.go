package replica

import (
	"errors"
	"fmt"

	"penstock/cluster/hraft"
	"penstock/cluster/uid"
	"penstock/internal/vfs"
)

// Rebuild replaces identity, vote, peers and snapshots, so that the node starts as the only voter of the cluster
// id, with a term above the given one. It is safe to run again after a crash.
//
// Forgetting a vote is safe only because no other voter exists. The caller guarantees that the log is complete
// and committed, and that no other process uses the same terms.
func Rebuild(cfg Config, log Log, state StateMachine, id uid.ID, term uint64) (err error) {
	for _, name := range []string{"snapshots", hraft.StableName, PeersName, "identity"} {
		if err := vfs.RemoveAll(cfg.Dir.FS, cfg.Dir.Join(name)); err != nil {
			return fmt.Errorf("remove the files of an earlier start: %w", err)
		}
	}

	r := &Replica{Config: cfg, WAL: log, Log: hraft.NewLogStore(log), State: state}
	defer func() { err = errors.Join(err, r.Close()) }()
	if err := r.open(); err != nil {
		return err
	}

	if err := r.Identity.Update(func(i *Identity) { i.ClusterID, i.Bootstrap = id, []string{cfg.NodeID} }); err != nil {
		return err
	}
	if err := r.FinishBootstrap(); err != nil {
		return err
	}
	if err := r.RaiseTerm(term); err != nil {
		return err
	}

	if applied, _ := state.Applied(); applied == 0 {
		return nil
	}

	// Without a snapshot, Raft would read the whole log again.
	return r.WriteSnapshot(r.Peers.Configuration())
}
