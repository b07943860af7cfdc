package cluster

import (
	"cmp"
	"errors"
	"fmt"
	"math"
	"slices"
	"strings"
	"time"

	"github.com/hashicorp/raft"
)

// The removal of the last live member with some of the history waits until another member has copied it
// (docs/internals/design/membership.md#changing-members).

// HistoryLoss says whether a removed member has taken history with it.
type HistoryLoss string

// The kinds of loss. They travel between nodes.
const (
	HistoryKept HistoryLoss = ""
	// HistoryLost means that the member had history that no live member has.
	HistoryLost HistoryLoss = "lost"
	// HistoryMaybeLost means that no live member has some of the history, and that the leader has no report of the removed one.
	HistoryMaybeLost HistoryLoss = "maybe-lost"
)

// reportOfSeat returns the newest report of a node if it came from one of the seat's voter ids.
func (b *base) reportOfSeat(s seat) (report, bool) {
	if r, ok := b.view.reports.get(s.name()); ok && s.has(r.Self.VoterID()) {
		return r, true
	}
	return report{}, false
}

// liveReports returns the reports of the members that are reachable, with or without a vote, except for the named node.
func (b *base) liveReports(servers []raft.Server, except string) (live []report) {
	for _, s := range seatsOf(servers) {
		if r, ok := b.reportOfSeat(s); ok && s.name() != except && time.Since(r.heard) < reachableAfter+reportInterval {
			live = append(live, r)
		}
	}
	return live
}

// isSettled reports whether the node's log will stay as the report describes it. A new node reports a base of 0 until it has
// received something, as if it had the whole log.
func (r report) isSettled() bool { return r.Applied > 0 && r.PayloadComplete && !r.InDoubt }

// isOutlier reports whether one node differs in its state from more members than another does. The other node then
// doesn't copy from it. The copier is stricter, and distrusts both sides of any difference of its own. That rule would be wrong
// here, because a node with a wrong state must be free to leave once the majority has the history.
func (b *base) isOutlier(one, another report) bool {
	return b.cfg.StateDifferences(one.Self.VoterID()) > b.cfg.StateDifferences(another.Self.VoterID())
}

// soleUpTo returns the entry up to which none of the others can stand in for the holder's log. The holder has nothing of its
// own if that is at or below its base.
func (b *base) soleUpTo(holder report, others []report) uint64 {
	if holder.Applied == 0 {
		return 0
	}

	others = slices.DeleteFunc(slices.Clone(others), func(r report) bool { return !r.isSettled() || b.isOutlier(r, holder) })
	slices.SortFunc(others, func(x, y report) int { return cmp.Compare(y.Self.LastIndex, x.Self.LastIndex) })

	// The longest log is as good as complete at its new end. Each shorter one counts only if it leaves no gap, because a
	// member that is too far behind gets a snapshot, which clears its log.
	sole := uint64(math.MaxUint64)
	for i, r := range others {
		if i == 0 || r.Self.LastIndex >= sole {
			sole = min(sole, r.Base)
		}
	}
	return min(sole, holder.Self.LastIndex)
}

// soleHistory returns the first entry that only the holder has, if any history is among those entries.
func (b *base) soleHistory(holder report, others []report) (first uint64, ok bool) {
	return b.cfg.HistoryIn(holder.Base+1, b.soleUpTo(holder, others))
}

// wholeLog stands in for the report of a member that may have any entry.
func wholeLog(s seat) report {
	r := report{Applied: math.MaxUint64}
	r.Self.ID, r.Self.Voter, r.Self.LastIndex = s.name(), s.newest(), math.MaxUint64-1
	return r
}

// checkHistory decides a removal that the other rules allow, or that is already in effect. It returns ErrNotYet if the
// member has to stay for its history, and otherwise what is lost with it.
func (t *leaderTerm) checkHistory(servers []raft.Server, m memberChange) (HistoryLoss, error) {
	s := seatOf(servers, m.ID)
	others := t.liveReports(servers, m.ID)

	// The last report of a former member is still there, so a caller who has missed the first response learns of the loss too.
	if len(s) == 0 {
		last, _ := t.view.reports.get(m.ID)
		return t.lossOf(servers, last, others, HistoryLost)
	}

	holder, reported := t.reportOfSeat(s)
	fresh := reported && time.Since(holder.heard) <= reportFresh

	// Reports go to the leader, so a new one can't tell whether a member was silent before its election.
	responds := slices.ContainsFunc(s, func(server raft.Server) bool { return t.inContact(string(server.ID)) })
	silent := !fresh && !responds && time.Since(t.since) > reportFresh

	switch {
	case (m.Force || silent) && reported:
		return t.lossOf(servers, holder, others, HistoryLost)
	case m.Force || silent:
		return t.lossOf(servers, wholeLog(s), others, HistoryMaybeLost)
	case !fresh:
		if _, missing := t.soleHistory(wholeLog(s), others); missing {
			return HistoryKept, fmt.Errorf("%w: %s may be the last live member with some of the history, and the leader is waiting for its report",
				ErrNotYet, m.ID)
		}
		return HistoryKept, nil
	}

	first, sole := t.soleHistory(holder, others)
	if !sole {
		return HistoryKept, nil
	}
	return HistoryKept, fmt.Errorf("%w: %s is the last live member with some of the history, and %s; use force (--force) to give that history up",
		ErrNotYet, m.ID, t.describeCopy(holder, others, first))
}

// lossOf returns loss if the holder has history that the others lack.
func (t *leaderTerm) lossOf(servers []raft.Server, holder report, others []report, loss HistoryLoss) (HistoryLoss, error) {
	if _, sole := t.soleHistory(holder, others); !sole {
		return HistoryKept, nil
	}

	// A member reports to a new leader at once. Wait for that moment, rather than announce a loss of what that member has.
	for _, s := range seatsOf(servers) {
		counted := s.name() == holder.Self.ID || slices.ContainsFunc(others, func(r report) bool { return r.Self.ID == s.name() })
		if !counted && t.inContact(s.newest()) && time.Since(t.since) < reachableAfter {
			return HistoryKept, fmt.Errorf("%w that has a report from every live member yet", ErrNoLeader)
		}
	}
	return loss, nil
}

// warnOfForce adds to a final refusal of a removal that force would cost history too, because such a refusal may suggest force.
func (t *leaderTerm) warnOfForce(servers []raft.Server, m memberChange, refusal error) error {
	s := seatOf(servers, m.ID)
	if m.Force || len(s) == 0 || !errors.Is(refusal, ErrRejected) || errors.Is(refusal, ErrNotYet) {
		return refusal
	}

	holder, _ := t.reportOfSeat(s)
	if _, sole := t.soleHistory(holder, t.liveReports(servers, m.ID)); sole {
		return fmt.Errorf("%w; removing %s now would also give up history that no other live member has", refusal, m.ID)
	}
	return refusal
}

// obstacleTexts complete a sentence that begins with a node's name.
var obstacleTexts = map[CopyObstacle]string{
	ObstacleSpace:   "lacks the space for it",
	ObstacleMaxAge:  "may not store it because of its wal.max_age",
	ObstacleOldLog:  "can't copy it without a new data directory",
	ObstacleNoPeer:  "has found no member that it may copy from",
	ObstacleFailure: "has failed to copy it (see its log)",
}

// describeCopy says how far the others have got with the holder's entries from first on, or why none is copying them. The text
// changes only when the copy does, because callers print each new one.
func (b *base) describeCopy(holder report, others []report, first uint64) string {
	if len(others) == 0 {
		return "no other member is live to copy it"
	}
	if !slices.ContainsFunc(others, func(r report) bool { return !b.isOutlier(holder, r) }) {
		return "no member will copy it, because the state of " + holder.Self.ID + " differs from theirs"
	}
	if !slices.ContainsFunc(others, func(r report) bool { return r.HistoryCopy.Obstacle != ObstacleSpace }) {
		return "no other member has the space to copy it"
	}

	var copying []report
	var reasons []string
	for _, r := range others {
		switch obstacle := r.HistoryCopy.Obstacle; {
		case b.isOutlier(r, holder):
			reasons = append(reasons, r.Self.ID+" doesn't count because its state differs")
		case !r.isSettled():
			reasons = append(reasons, r.Self.ID+" has to catch up first")
		case obstacle != "":
			reasons = append(reasons, r.Self.ID+" "+cmp.Or(obstacleTexts[obstacle], "is not copying it"))
		default:
			copying = append(copying, r)
		}
	}
	if len(copying) == 0 {
		return strings.Join(reasons, ", and ")
	}

	furthest := slices.MinFunc(copying, func(x, y report) int { return cmp.Compare(x.Base, y.Base) })
	return fmt.Sprintf("%s is copying it: %d%%", furthest.Self.ID, historyPercent(furthest, first))
}

// historyPercent returns how many of the entries that a node lacked, from first on, it has copied. It stays below 100, because
// the removal is still waiting.
func historyPercent(r report, first uint64) uint64 {
	began := r.baseWithoutCopies()
	if began < first {
		return 0
	}
	return min(99, 100*(began-r.Base)/(began-first+1))
}
