package cluster

import (
	"context"
	"fmt"
	"time"

	"github.com/hashicorp/raft"

	"penstock/internal/loop"
)

const (
	replaceCheckInterval = 250 * time.Millisecond
	replaceBackoff       = 5 * time.Second // after a failed step, because each attempt may write an audit record
	minReplaceInterval   = time.Hour       // between automatic replacements of one node
)

// Replacer gives a node that lost its vote store its place back under a new voter id
// (docs/internals/design/membership.md#voter-ids). It runs on every node and acts on the leader. The node's seat goes through
// these configurations:
//
//	old id     new id
//	voter      -          the new id says hello with the node's certificate
//	voter      nonvoter   the new id catches up, and the old id stays silent for After
//	nonvoter   nonvoter
//	nonvoter   voter      the last owner lease of the old id expires
//	-          voter
//
// Each step is one ordinary Raft change, made against the committed configuration that it was planned for. That
// configuration shows how far the replacement has come, so any leader can continue it (V4).
type Replacer struct {
	Cluster *Cluster
	// After is how long the old id must be silent. Zero leaves the decision to Cluster.Replace.
	After time.Duration
	// Audit calls do between an audit intent and its outcome, and returns its error. If it cannot commit the
	// intent, it returns an error without calling do.
	Audit func(ctx context.Context, node, reason string, do func() error) error

	term    *leaderTerm
	index   uint64            // of the committed configuration
	since   time.Time         // when this leader first saw that configuration
	waiting map[string]string // by node, the obstacle that was logged last
}

// Run works until ctx ends. Call it once.
func (r *Replacer) Run(ctx context.Context) {
	for loop.Sleep(ctx, replaceCheckInterval) {
		if err := r.step(ctx); err != nil && ctx.Err() == nil {
			r.Cluster.logger.Warn("a step in the replacement of a voter failed; will retry", "error", err)
			loop.Sleep(ctx, replaceBackoff)
		}
	}
}

// step advances at most one replacement.
func (r *Replacer) step(ctx context.Context) error {
	c := r.Cluster
	t := c.view.readyTerm()

	// A new leader cannot tell yet which ids are silent.
	if t == nil || time.Since(t.since) < reachableAfter {
		return nil
	}

	conf, index := c.replica.Peers.Configuration()
	if t != r.term || index != r.index {
		r.term = t
		r.index = index
		r.since = time.Now()
		r.waiting = map[string]string{}
	}

	for _, s := range seatsOf(conf.Servers) {
		changes, obstacle := r.plan(conf.Servers, s)
		if len(changes) > 0 {
			return r.commit(ctx, s, changes)
		}
		if obstacle != nil && r.waiting[s.name()] != obstacle.Error() {
			r.waiting[s.name()] = obstacle.Error()
			c.logger.Warn("the replacement of a voter is waiting", "peer", s.name(), "why", obstacle)
		}
	}
	return nil
}

// plan returns the next changes for a seat, or the obstacle. It returns neither if there is nothing to do.
func (r *Replacer) plan(servers []raft.Server, s seat) ([]memberChange, error) {
	t := r.term
	current := t.currentVoter(s.name())
	switch {
	case s.swapped():
		// No leader has granted the old id a lease since its demotion was committed (V5).
		if time.Since(r.since) < t.cfg.LeaseTTL+leaseMargin {
			return nil, nil
		}
		return []memberChange{{Op: opRemove, ID: s.oldest()}}, nil
	case len(s) > 2 && current == s.newest(): // see planAdmission
		return []memberChange{{Op: opRemove, ID: string(s[1].ID)}}, nil
	case len(s) > 2:
		return []memberChange{{Op: opRemove, ID: s.newest()}}, nil
	case !s.has(current):
		return t.planAdmission(servers, s, current)
	case current == s.voter() && s.replacing() && t.inContact(current): // the old disk is back
		return []memberChange{{Op: opRemove, ID: s.newest()}}, nil
	case !s.replacing():
		return nil, nil
	case !s.vacant():
		if err := r.due(s); err != nil {
			return nil, fmt.Errorf("%w; `penstock cluster replace %s` replaces it now", err, s.name())
		}
	}
	return t.planSwap(servers, s)
}

// due checks whether the old id of a seat may lose its vote without an operator. If not, the error says why.
func (r *Replacer) due(s seat) error {
	t := r.term
	old, _ := t.replica.Peers.Voter(s.oldest())
	silent := min(time.Since(t.since), time.Since(t.trans.Contacts.At(s.oldest(), t.term)))

	switch {
	case r.After == 0:
		return fmt.Errorf("cluster.replace_lost is off, so voter %s stays", s.oldest())
	case old.TookOver != 0 && r.Cluster.Now().Sub(time.Unix(0, old.TookOver)) < minReplaceInterval:
		return fmt.Errorf("voter %s replaced another one less than an hour ago", s.oldest())
	case silent < r.After:
		return fmt.Errorf("voter %s has not been silent for %s yet", s.oldest(), r.After)
	}
	return nil
}

// commit makes the changes. If they move the vote, it does so under an audit intent.
func (r *Replacer) commit(ctx context.Context, s seat, changes []memberChange) error {
	if !r.Cluster.changing.TryLock() {
		return nil // an operator's change comes first
	}
	defer r.Cluster.changing.Unlock()

	ctx, cancel := context.WithTimeout(ctx, memberTimeout)
	defer cancel()
	do := func() error { return r.term.commitChanges(ctx, r.index, changes) }
	if last := changes[len(changes)-1]; last.Op == opPromote {
		return r.Audit(ctx, s.name(), fmt.Sprintf("voter %s takes the place of the lost voter %s", last.ID, s.oldest()), do)
	}
	return do()
}

// currentVoter returns the voter id under which the named node started last, as far as this leader knows.
func (t *leaderTerm) currentVoter(name string) string {
	if name == t.cfg.NodeID {
		return t.self
	}
	if p, ok := t.replica.Peers.Get(name); ok {
		return p.VoterID()
	}
	return name
}

// planAdmission adds a new voter id to a seat, without a vote. The id must have been created by the process that presents
// it, so that it cannot come from an old copy of a directory.
func (t *leaderTerm) planAdmission(servers []raft.Server, s seat, id string) ([]memberChange, error) {
	p, _ := t.replica.Peers.Voter(id)
	if !t.replica.Certified || !p.NewVoter || p.Member {
		return nil, nil
	}
	if t.inContact(s.oldest()) || t.inContact(s.newest()) {
		return nil, fmt.Errorf("%s asks to be admitted, but the node has just responded under another voter id", id)
	}
	if err := t.cfg.checkFeatureLevel(p); err != nil {
		return nil, err
	}

	add := memberChange{Op: opNonvoter, ID: id}
	// A vacant seat must keep two ids at all times, because a single nonvoter has no claim to a vote.
	if s.newest() == s.voter() || s.vacant() {
		return []memberChange{add}, nil
	}
	return []memberChange{{Op: opRemove, ID: s.newest()}, add}, nil
}

// planSwap moves the vote of a seat to the node's current id. The old id loses it first: with both as voters, the
// quorum would grow while one of them is dead.
func (t *leaderTerm) planSwap(servers []raft.Server, s seat) ([]memberChange, error) {
	promote := memberChange{Op: opPromote, ID: t.currentVoter(s.name())}
	switch {
	case len(s) != 2 || s.swapped() || !s.has(promote.ID) || promote.ID == s.voter():
		return nil, fmt.Errorf("%w: node %s has no new voter id that waits for its vote", ErrRejected, s.name())
	case !t.inContact(promote.ID) || t.upToDate(promote.ID) != nil:
		return nil, fmt.Errorf("%w: %s has not caught up yet, or is not running", ErrRejected, promote.ID)
	case !s.vacant() && t.inContact(s.oldest()):
		return nil, fmt.Errorf("%w: the old voter %s still responds", ErrRejected, s.oldest())
	}

	reported, _ := t.view.reports.ofVoter(promote.ID)
	if err := t.reachedJoin(promote.ID, reported.Self.LastIndex); err != nil {
		return nil, err
	}
	if s.vacant() {
		return []memberChange{promote}, nil
	}

	for _, other := range seatsOf(servers) {
		if other.vacant() {
			return nil, fmt.Errorf("%w: the replacement of %s must finish first", ErrRejected, other.name())
		}
	}

	// Forcing is harmless, because the silent voter added no fault tolerance.
	demote := memberChange{Op: opDemote, ID: s.oldest(), Force: true}
	if err := t.keepsQuorum(servers, demote); err != nil {
		return nil, err
	}
	return []memberChange{demote, promote}, nil
}
