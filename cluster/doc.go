// Package cluster makes several Penstock processes agree on one log. It does not know the meaning of the
// entries: the caller passes in the log, the state machine and the entry codec.
//
// It guarantees:
//   - A proposal is committed, certainly not committed, or unknown (outcome.go). Every wait is bounded.
//   - Nodes that lost their disks never form a second cluster. An empty node does not bootstrap while any seed
//     is silent or has state, and peers reject a wiped or restored directory (join.go, bootstrap.go).
//   - A node that may have lost acknowledged entries does not vote until it has caught up, unless no leader could
//     be elected otherwise (lastResort in vote.go).
//   - A joining node receives the state, and then every entry that is still needed (I3, package snapshot).
//   - An emitter moves after its owner has handed it over or the owner's lease has expired (owners.go). lease.go lists
//     the exceptions, such as a handover that is forced because it is overdue.
//
// Start reading at Cluster, and at the phases in lifecycle.go. DESIGN.md in this directory has the map and the
// decisions. hraft/WORKAROUNDS.md lists the workarounds for the Raft library.
package cluster
