package replica

import (
	"cmp"
	"errors"
	"fmt"
	"io/fs"
	"time"

	"penstock/cluster/datadir"
	"penstock/cluster/hraft"
	"penstock/cluster/peer"
)

// VoterID returns the id under which Raft knows this directory. It never changes while Raft runs.
func (r *Replica) VoterID() string { return cmp.Or(r.Identity.Get().Voter, r.NodeID) }

// MayRenew reports whether this node may take a new voter id. The only voter may not, because no leader could
// admit it.
func (r *Replica) MayRenew() bool { return r.Certified && !r.OnlyVoter() }

// Renew durably replaces the voter id, and keeps log and state. Raft must not have started. The new id is in no
// configuration, so its votes and acknowledgements count for nothing until a leader has promoted it.
func (r *Replica) Renew(why string) error {
	old := r.VoterID()
	if err := r.Identity.Update(func(id *Identity) {
		id.Voter = peer.NewVoterID(r.NodeID)
		id.NewVoter = true
	}); err != nil {
		return fmt.Errorf("save a new voter id: %w", err)
	}

	r.Logger.Warn("this node has taken a new voter id, and has no vote until the leader has replaced the old one",
		"old", old, "new", r.VoterID(), "why", why)
	return nil
}

// openStable opens the vote store, or replaces a lost one. The new voter id is durable before the new store exists
// (V1). After a crash in between, the store is still lost and the node takes another id.
func (r *Replica) openStable(fresh bool) (err error) {
	r.Stable, err = hraft.OpenStable(r.Dir, fresh, r.Fatal)
	if !errors.Is(err, datadir.ErrDamaged) || !r.MayRenew() {
		return datadir.WithRemedy(err)
	}

	if err := r.Renew(err.Error()); err != nil {
		return err
	}

	aside := fmt.Sprintf("%s.damaged-%d", hraft.StableName, time.Now().UnixNano())
	if err := r.Dir.Rename(hraft.StableName, aside); err != nil && !errors.Is(err, fs.ErrNotExist) {
		return fmt.Errorf("set the damaged vote store aside: %w", err)
	}

	r.Stable, err = hraft.OpenStable(r.Dir, true, r.Fatal)
	return err
}

// replaceOldVote handles a vote store that is older than the log. The id changes first, because the higher term
// erases the evidence (V1).
func (r *Replica) replaceOldVote(logTerm uint64) error {
	if !r.Identity.Get().NewVoter {
		if err := r.Renew("the vote store is older than the log"); err != nil {
			return err
		}
	}

	_, stateTerm := r.State.Applied()
	return r.RaiseTerm(max(logTerm, stateTerm))
}
