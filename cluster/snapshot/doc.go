// Package snapshot keeps the two newest snapshots of a node's state, installs snapshots from other nodes,
// and decides how much log may be deleted.
//
// Raft reads and writes snapshots through a Store. A leader labels an outgoing snapshot with an index below
// that of its state, so that the receiver also gets the payloads of undelivered events
// (docs/internals/design/replication.md#snapshots-and-new-nodes). The file "install" records an installation until the log has
// caught up with the state. An installation resumes after a crash at any point.
//
// Only the Floor releases log. It keeps everything after the older snapshot, and every entry needed by the
// state machine, a reader or a transfer (I3).
package snapshot
