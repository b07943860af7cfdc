// Package replica holds everything that one node stores, and makes it consistent before Raft starts. It never
// uses the network. Besides the log and the state machine, which the caller opens, it manages these files:
//
//	identity          the node, its voter id, its directory, its incarnation and its cluster (identity.go)
//	peers             the members, and this node's memory of them (peers.go)
//	stable.db         term and vote (package hraft)
//	doubt             present while the log may lack acknowledged entries (doubt.go)
//	install           an unfinished snapshot installation (package snapshot)
//	snapshots/*.snap  the two newest snapshots (package snapshot)
//
// A node is in doubt if its log may lack entries that it has acknowledged. Its vote could then elect a leader that lacks
// them too, so it does not vote until it has caught up, unless no leader could be elected otherwise (cluster/vote.go). A
// doubt is only raised while Raft can't vote, which is before it starts or while it installs a snapshot. It is durable before
// any damage is cut off, because the cut removes evidence of the loss. These are all its causes:
//
//	the log's mark is lost                                NoteDoubt
//	the log is shorter than its mark                      checkLog
//	the end of the log is damaged                         checkLog
//	no peer could repair an entry, so the log was cut     DiscardDamage
//	the log ends before the state or a snapshot           coverEnd
//	the log lacks the last entry of another's snapshot    doubtUnlessLogHas
//	the log is cleared because a label is unreadable      doubtClearedLog
//	this node or a peer remembers a longer log            CompareEnd
//
// A torn write is not among them, because it was never acknowledged (wal/scan.go has the exception). Nor is damage in the
// middle of the log that a peer repairs, because the log is then complete again.
//
// If the node is the only voter of its cluster, it fails to start instead of entering doubt, because no other node could
// send it the entries.
//
// A start does not read the whole log, so a running node may find damage later. If Raft needs such an entry and no peer
// repairs it, the node exits. The next start knows of the damage, and the rules above apply
// (docs/internals/design/replication.md#startup-checks).
package replica
