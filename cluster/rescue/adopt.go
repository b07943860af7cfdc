package rescue

import (
	"errors"
	"fmt"

	"github.com/hashicorp/raft"

	"penstock/cluster/datadir"
	"penstock/cluster/replica"
	"penstock/cluster/uid"
)

// Adopt creates a cluster with a new id in an empty directory, from the data of another cluster. This node is its
// only voter. The caller must keep nodes from starting on the directory until Adopt has succeeded.
//
// load fills log and sm up to the same index, and returns the new cluster's first entry. Adopt applies that entry,
// so it is in effect before the node starts. The loaded log must not contain configurations, because a joining
// node would act on them.
//
// Unlike Recover, Adopt does not supersede the old cluster. A rehearsal must not be able to stop its nodes.
func Adopt(cfg Config, log replica.Log, sm replica.StateMachine, load func(id uid.ID) ([]byte, error)) (err error) {
	rep, err := replica.Open(cfg.replica(), log, sm)
	if err != nil {
		return err
	}
	defer func() { err = errors.Join(err, rep.Close()) }()

	id := uid.New()
	first, err := load(id)
	if err != nil {
		return err
	}

	index, term := sm.Applied()
	term++
	if err := rep.RaiseTerm(term); err != nil {
		return err
	}

	conf := (&recovering{replica: rep, cfg: cfg}).onlyVoter()
	if err := log.StoreLogs([]*raft.Log{
		{Index: index + 1, Term: term, Type: raft.LogConfiguration, Data: raft.EncodeConfiguration(conf)},
		{Index: index + 2, Term: term, Type: raft.LogCommand, Data: first},
	}); err != nil {
		return fmt.Errorf("write the first entries of the new cluster: %w", err)
	}
	if _, err := sm.Apply(index+2, term, first); err != nil {
		return err
	}

	if err := rep.WriteSnapshot(conf, index+1); err != nil {
		return err
	}
	if err := rep.Peers.ForceConfiguration(conf, index+1); err != nil {
		return err
	}
	return rep.Identity.Update(func(i *replica.Identity) { i.ClusterID = id })
}

// Resume prepares a directory whose log and state were copied from a bucket. See replica.Rebuild.
func Resume(cfg Config, log replica.Log, sm replica.StateMachine, id uid.ID, term uint64) error {
	return replica.Rebuild(cfg.replica(), log, sm, id, term)
}

func (cfg Config) replica() replica.Config {
	return replica.Config{
		Dir:             datadir.On(cfg.FS, cfg.DataDir),
		NodeID:          cfg.NodeID,
		Name:            cfg.Name,
		Certified:       cfg.Certified,
		Logger:          cfg.Logger,
		Fatal:           func(_ int, err error) { cfg.Logger.Error("cannot save a file", "error", err) },
		PeerMoved:       func(string) {},
		SnapshotDamaged: func() {},
	}
}
