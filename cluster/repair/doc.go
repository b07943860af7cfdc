// Package repair restores damaged log entries and missing snapshots from other nodes
// (docs/internals/design/replication.md#repair-and-doubt).
//
// Damage found at startup is repaired before Raft starts. The ports are already open then, so that several
// damaged nodes can help each other. If no node has an entry, the log is cut there and the node is in doubt.
// Damage found later, by a read or by the periodic scrub, is repaired while Raft runs.
//
// An entry from a peer is accepted only with a proof that it is the lost one: its checksum, a later entry that
// both nodes have, or the peer's knowledge that it is committed together with a proof that no stale entry precedes it.
package repair
