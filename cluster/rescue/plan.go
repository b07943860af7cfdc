package rescue

import (
	"fmt"
	"time"

	"github.com/hashicorp/raft"

	"penstock/cluster/datadir"
	"penstock/cluster/peer"
	"penstock/cluster/replica"
)

// otherWays is the advice for a node that cannot be recovered.
const otherWays = "recover another node or restore a backup, or else start over with an empty data directory; " + datadir.OlderCopy

// inspect examines the data directory and fills in the plan. It fails if the node cannot be recovered.
func (r *recovering) inspect() error {
	if m := r.replica.Snapshots.Pending(); m != nil && !m.Own {
		return fmt.Errorf("this node was still catching up when it stopped (an installation at %d): it does not hold every needed payload; recover another node", m.LabelIndex)
	}

	last, err := r.replica.Log.LastIndex()
	if err != nil {
		return fmt.Errorf("read the end of the log: %w", err)
	}
	first, err := r.replica.Log.FirstIndex()
	if err != nil {
		return fmt.Errorf("read the start of the log: %w", err)
	}

	state, stateTerm := r.replica.State.Applied()
	terms := map[uint64]uint64{state: stateTerm}
	for _, m := range r.replica.Snapshots.All() {
		state = max(state, m.StateIndex)
		terms[m.StateIndex] = m.StateTerm
	}

	// Log and state can disagree if the state came from another node's snapshot.
	if term, err := r.replica.Log.RawTermOf(state); err == nil && term != terms[state] {
		return datadir.LogDamaged("entry %d has term %d in the log and %d in the state: the log ends with entries that were never committed; %s",
			state, term, terms[state], otherWays)
	}

	r.plan = &Recovery{
		At:           time.Now().UTC(),
		Node:         r.cfg.NodeID,
		Cluster:      r.cfg.Name,
		OldClusterID: r.replica.ClusterID().String(),
		FirstIndex:   first,
		LastIndex:    last,
		State:        state,
		Floor:        r.replica.State.Floor(),
		Rebuilt:      r.plan.Rebuilt,
		StateTerms:   terms,
	}
	r.damage(state)

	base, _ := r.replica.Log.Base()
	if r.plan.cut == 0 {
		return datadir.LogDamaged("neither a log nor a state is left on this disk: there is nothing to recover; %s", otherWays)
	}
	if state < base {
		return datadir.LogDamaged("the log begins after %d, and the state on this disk ends at %d: the changes in between are lost; %s", base, state, otherWays)
	}

	if r.plan.Term, err = r.newestTerm(); err != nil {
		return err
	}

	end, err := r.replica.LogEnd()
	if err != nil {
		return fmt.Errorf("read the end of the log: %w", err)
	}
	r.noted = r.replica.Peers.OwnEndAfter(end)
	r.plan.Doubt = r.doubted()
	if r.plan.cut > state {
		r.plan.Unproven = r.plan.cut - state
	}

	return r.listMembers(min(r.plan.cut, last))
}

// listMembers adds to the plan the voters as of index, and the entries that other members have beyond the cut.
func (r *recovering) listMembers(index uint64) error {
	conf, err := r.newestConfiguration(index)
	if err != nil {
		return err
	}

	for _, s := range conf.Servers {
		if s.Suffrage == raft.Voter {
			r.plan.Voters = append(r.plan.Voters, peer.NameOf(s.ID))
		}
	}

	for _, p := range r.replica.Peers.All() {
		if !p.Member {
			continue
		}
		other := Peer{ID: p.ID, LastIndex: p.LastIndex}
		if p.LastIndex > r.plan.cut {
			other.Missing = p.LastIndex - r.plan.cut
		}
		r.plan.Others = append(r.plan.Others, other)
	}
	return nil
}

// newestTerm returns the highest term anywhere on this disk, because the stable store may be damaged or new.
func (r *recovering) newestTerm() (term uint64, err error) {
	if r.replica.Stable != nil {
		if term, err = r.replica.Stable.GetUint64([]byte("CurrentTerm")); err != nil {
			return 0, fmt.Errorf("read the term: %w", err)
		}
	}

	for _, t := range r.plan.StateTerms {
		term = max(term, t)
	}

	// A new entry with a term below that of the recorded log end would raise the doubt again.
	term = max(term, r.replica.Peers.OwnEndAfter(replica.Position{}).Term)

	for _, i := range []uint64{r.plan.cut, r.plan.LastIndex} {
		// An unreadable entry can be skipped. If it is kept, the state covers it, and the state's term is known.
		if t, err := r.replica.Log.RawTermOf(i); err == nil {
			term = max(term, t)
		}
	}
	return term, nil
}

// doubted collects the evidence for a lost log end. It also counts entries beyond the mark, so that Plan and
// Recover agree although opening the log moves the mark.
func (r *recovering) doubted() *Doubt {
	note := r.replica.Doubt.Note()
	d := &Doubt{Why: "the end of its log is lost"}
	if r.cfg.Mark > 0 {
		d.Reached = max(r.cfg.Mark, r.plan.LastIndex)
	}
	d.Reached = max(d.Reached, r.noted.Index)

	if r.replica.InDoubt() {
		d.Why = note.Why
		d.Reached = max(note.Until, d.Reached)
		if s := note.Since; s > 0 {
			d.Since = time.Unix(s, 0).UTC()
		}
	}

	if d.Reached > r.plan.cut {
		d.Missing = d.Reached - r.plan.cut
	}
	if !r.replica.InDoubt() && d.Missing == 0 {
		if r.cfg.Mark > 0 || r.plan.LastIndex >= r.plan.State {
			return nil
		}
		d.Why = fmt.Sprintf("its log ends at %d, before its state", r.plan.LastIndex)
	}
	return d
}

// damage plans how to handle unreadable or missing entries. Those that the state covers become holes, and the log is cut at
// the first one that it doesn't.
func (r *recovering) damage(state uint64) {
	reached := r.plan.LastIndex
	r.plan.cut = max(reached, state)
	for _, l := range r.cfg.Lost {
		switch {
		case l.First == 0:
		case l.First > state:
			if r.plan.CutAt == 0 || l.First < r.plan.CutAt {
				r.plan.CutAt, r.plan.cut = l.First, l.First-1
			}
		default:
			hole := LostEntries{l.First, min(l.Last, state)}
			if l.Last == 0 || l.Last > state {
				hole.Last = state
				r.plan.CutAt, r.plan.cut = state+1, state
			}
			reached = max(reached, hole.Last)
			r.plan.Holes = append(r.plan.Holes, hole)
		}
	}

	if reached < state {
		r.plan.Holes = append(r.plan.Holes, LostEntries{reached + 1, state})
	}

	if u := r.cfg.Unknown; u != nil && (r.plan.CutAt == 0 || u.Index < r.plan.CutAt) {
		r.plan.Unknown = u
		r.plan.CutAt = u.Index
		r.plan.cut = u.Index - 1
	}
}

// newestConfiguration returns the newest configuration in the peer store, the snapshot or the log.
func (r *recovering) newestConfiguration(last uint64) (raft.Configuration, error) {
	conf, index := r.replica.Peers.Configuration()
	if m := r.replica.Snapshots.Newest(); m != nil && m.ConfigurationIndex > index {
		conf, index = raft.DecodeConfiguration(m.Configuration), m.ConfigurationIndex
	}

	first, err := r.replica.Log.FirstIndex()
	if err != nil {
		return conf, err
	}
	for i := max(first, index+1); i <= last; i++ {
		var e raft.Log
		if err := r.replica.Log.GetLog(i, &e); err != nil {
			continue // the plan already covers unreadable entries
		}
		if e.Type == raft.LogConfiguration {
			conf = raft.DecodeConfiguration(e.Data)
		}
	}
	return conf, nil
}
