package cluster

import (
	"context"
	"fmt"
	"sync"
	"sync/atomic"
	"time"

	"github.com/hashicorp/raft"

	"penstock/cluster/fitness"
	"penstock/cluster/replica"
	"penstock/internal/loop"
)

// view is this node's current knowledge of the cluster. All parts read it.
type view struct {
	replica *replica.Replica
	current atomic.Pointer[raftInstance] // nil while Raft is not running
	reports reportTable
	changed loop.Signal // fires when leadership, members or the owner lease change
	applied loop.Signal // fires when the state machine advances

	st struct {
		sync.Mutex
		state       raft.RaftState
		term        uint64
		leader      string // "" if unknown
		leaderSince time.Time
		leaderTerm  *leaderTerm // nil unless this node leads
		forwardTo   string      // the last known leader, which may still have proposals from this node

		outside      bool   // this node has not been added to the cluster yet
		displaced    bool   // another voter id has this node's seat
		majorityLost string // advice for the operator if too many voters have lost their data
		foreignSeeds []Seed // see Status
		waitingSeeds []Seed // see Status

		assessed map[string]assessment // by voter id; replaced, but never modified

		scanned uint64 // no command lies between the applied index and this one
	}
}

func (v *view) instance() *raftInstance { return v.current.Load() }

func (v *view) leaderTerm() *leaderTerm {
	v.st.Lock()
	defer v.st.Unlock()
	return v.st.leaderTerm
}

// readyTerm returns the term as leader once it accepts proposals, and nil otherwise.
func (v *view) readyTerm() *leaderTerm {
	if t := v.leaderTerm(); t != nil && t.isReady() {
		return t
	}
	return nil
}

// leads asks Raft directly whether this node leads, because the rest of the view lags slightly.
func (v *view) leads() bool {
	in := v.instance()
	return in != nil && in.leading()
}

func (v *view) leader() string {
	v.st.Lock()
	defer v.st.Unlock()
	return v.st.leader
}

func (v *view) term() uint64 {
	v.st.Lock()
	defer v.st.Unlock()
	return v.st.term
}

// assessments returns the leader's last known opinion of each member, by voter id. The caller must not modify it.
func (v *view) assessments() map[string]assessment {
	v.st.Lock()
	defer v.st.Unlock()
	return v.st.assessed
}

func (v *view) setAssessments(all map[string]assessment) {
	v.st.Lock()
	defer v.st.Unlock()
	v.st.assessed = all
}

func (v *view) isFit(voter string) bool { return v.assessments()[voter].Fitness == fitness.Fit }

// whileLeads returns a context that also ends as soon as a node other than leader is known to lead.
func (v *view) whileLeads(ctx context.Context, leader string, timeout time.Duration) (context.Context, context.CancelFunc) {
	ctx, cancel := context.WithTimeout(ctx, timeout)
	go func() {
		defer cancel()
		for {
			changed := v.changed.Wait()
			if current := v.leader(); current != leader && current != "" {
				return
			}

			select {
			case <-changed:
			case <-ctx.Done():
				return
			}
		}
	}()
	return ctx, cancel
}

// committed returns the index up to which this node's log holds only committed entries. Raft's commit index is capped at
// the durable index, because a leader counts its own copy before the fsync.
func (v *view) committed() (index uint64) {
	applied, term := v.replica.State.Applied()
	if in := v.instance(); in != nil {
		index = min(in.raft.CommitIndex(), v.replica.Log.Durable())
	}
	if index >= applied {
		return index
	}
	return max(index, v.provenBy(applied, term))
}

// provenBy returns how much of the log the state proves to be committed. That is usually all up to the applied entry. But
// a node that fetches a snapshot keeps its own log, which may end with entries that were never committed.
func (v *view) provenBy(applied, term uint64) uint64 {
	inLog, err := v.replica.Log.RawTermOf(applied)
	if err == nil {
		if inLog == term {
			return applied
		}
		return 0
	}

	marker := v.replica.Snapshots.Pending()
	installing := marker != nil && !marker.Own
	switch {
	case !installing && !v.replica.Doubt.Note().Unconfirmed: // the log has only lost the entry
		return applied
	case installing && v.replica.Log.Holds(marker.LabelIndex, marker.LabelTerm):
		return min(applied, marker.LabelIndex)
	}
	return 0
}

// lookAhead limits the entries that one call of appliedThrough reads.
const lookAhead = 4096

// appliedThrough extends the applied index over Raft's own entries, and reports whether a committed command is
// waiting. It remembers its progress, because committed entries never change. It stops at an unreadable entry
// without waiting for a repair.
func (v *view) appliedThrough(applied, commit uint64) (through uint64, behind bool) {
	v.st.Lock()
	through = max(applied, v.st.scanned)
	v.st.Unlock()

	for end := min(commit, through+lookAhead); through < end; through++ {
		var e raft.Log
		if err := v.replica.Log.Log.GetLog(through+1, &e); err != nil {
			break
		}
		behind = e.Type == raft.LogCommand
		if behind {
			break
		}
	}

	v.st.Lock()
	defer v.st.Unlock()
	v.st.scanned = max(v.st.scanned, through)
	return through, behind
}

// payloadComplete reports whether this node holds every entry that may still be needed. No installation may be
// catching up, and the log must reach the applied index without lost entries.
func (v *view) payloadComplete() (bool, error) {
	_, catching, err := v.replica.Snapshots.CatchingUp()
	if err != nil || catching {
		return false, err
	}

	last, err := v.replica.Log.LastIndex()
	if err != nil {
		return false, fmt.Errorf("read the end of the log: %w", err)
	}

	applied, _ := v.replica.State.Applied()
	return last >= applied && v.instance() != nil && v.replica.LostEntries() == 0, nil
}
