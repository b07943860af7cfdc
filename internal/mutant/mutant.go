// Package mutant plants deliberate bugs, so that the fault harness can prove that it detects them. Product
// code guards each bug with `if mutant.On(mutant.X)`. Without the build tag `mutants`, On is constantly false
// and the compiler removes the branch. Do not use this package for experiments or feature flags.
package mutant

// Name is one planted bug.
type Name string

// The planted bugs. Each comment says which promise it breaks.
const (
	AckBeforeFsync       Name = "ack-before-fsync"        // wal: StoreLogs returns without fdatasync (I1)
	SkipDirFsync         Name = "skip-dir-fsync"          // wal, cluster: a new segment or snapshot is not made durable in its directory (P1)
	TruncateAtBadCRC     Name = "truncate-at-bad-crc"     // wal: recovery cuts the log at the first bad CRC, wherever it is (I10)
	DedupNotInSnapshot   Name = "dedup-not-in-snapshot"   // fsm: a snapshot leaves out the dedup keys (P5, I4)
	OutcomeBeforeDLQSync Name = "outcome-before-dlq-sync" // dlq, emit: the outcome is proposed before the dead letter is on disk (I8)
	EmitOldEpoch         Name = "emit-old-epoch"          // emit, fsm: an owner whose lease lapsed goes on, and its outcomes count (docs/internals/design.md#emitter-owners)
	LabelAtFloor         Name = "label-at-floor"          // cluster: a snapshot is labelled with the floor instead of the index below (I3)
	NoBaseRecord         Name = "no-base-record"          // wal: Reset keeps no durable base (docs/internals/design.md#snapshots-and-new-nodes)
	WipedNodeKeepsID     Name = "wiped-node-keeps-id"     // cluster: the incarnation check at open time is left out (docs/internals/design.md#identity-and-bootstrap)
	VoteNotPersisted     Name = "vote-not-persisted"      // cluster: term and vote are kept in memory only (docs/internals/design.md#the-raft-log)
	CommitBeforeOwnFsync Name = "commit-before-own-fsync" // cluster: entries are applied before the leader's own fsync (I1)
	WallClockLeads       Name = "wall-clock-leads"        // cluster: a new leader takes the time from its own wall clock (docs/internals/design.md#time)
	AckBeforeCommit      Name = "ack-before-commit"       // emit: a queue confirms an acknowledgement that is not committed yet (P10)
	LeasesForgotten      Name = "leases-forgotten"        // emit: the next owner of a queue offers leased events (P11)
	GroupOutOfOrder      Name = "group-out-of-order"      // emit: a receive has the events of a key in reverse (P12)
	GroupOpensEarly      Name = "group-opens-early"       // emit: a queue offers an event while a later one of its key is leased (P12)
	RedriveKeepsDedupID  Name = "redrive-keeps-dedup-id"  // queue: a message that a worker moves back is taken for its original (P10)
	ReplayReusesCopyID   Name = "replay-reuses-copy-id"   // queue: the copy of a second replay is taken for that of the first (docs/internals/design.md#copies)
	TransformNoVerdict   Name = "transform-no-verdict"    // routing, emit: an attempt leaves out the events for which the transform fails (I6)
	DelaysForgotten      Name = "delays-forgotten"        // emit: the next owner sends delayed events at once (P15)
	ExpiryForgotten      Name = "expiry-forgotten"        // emit: expired events are still sent
	ExpiryIgnoresDelay   Name = "expiry-ignores-delay"    // emit: expire_after counts from the commit of a batch's first event
	CancelNotCommitted   Name = "cancel-not-committed"    // pending: a cancellation is confirmed, but never reaches the log (P15)
	ClassifyIgnored      Name = "classify-ignored"        // webhook: a failure inside a 200 counts as delivered (docs/internals/design.md#classifying-responses)
)

// All lists every planted bug.
func All() []Name {
	return []Name{
		AckBeforeFsync, SkipDirFsync, TruncateAtBadCRC, DedupNotInSnapshot, OutcomeBeforeDLQSync,
		EmitOldEpoch, LabelAtFloor, NoBaseRecord, WipedNodeKeepsID, VoteNotPersisted,
		GroupOutOfOrder, GroupOpensEarly,
		CommitBeforeOwnFsync, WallClockLeads, AckBeforeCommit, LeasesForgotten, RedriveKeepsDedupID, ReplayReusesCopyID,
		TransformNoVerdict, DelaysForgotten, CancelNotCommitted, ClassifyIgnored, ExpiryForgotten, ExpiryIgnoresDelay,
	}
}
