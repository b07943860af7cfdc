// Package fsm is the deterministic state machine that interprets the committed log. It tracks channels,
// source offsets, dedup keys, batches, emitter ownership, delivery outcomes, dead letters and the audit
// trail. It stores no payloads, does not know which nodes are alive, and sends nothing.
//
// # Terms
//
//   - A stamp is the cluster time in a log entry, in Unix nanoseconds. It is the only clock here.
//   - A sequence number counts the accepted events of a channel, starting at 1.
//   - A request holds the events that a producer or a source sent together. A batch is a range of events delivered together.
//   - The floor is the lowest log index that deliveries need. The horizon is the lowest readable index.
//
// # Guarantees
//
//   - The same log produces the same state byte for byte, also from any checkpoint or snapshot (I4). The
//     package therefore uses no system clock, randomness, network or goroutines.
//   - The ledger balances at every applied index (I5).
//   - A batch's members and an event's position never change (I6).
//   - A source offset never decreases (I7).
//   - The floor never passes a pending delivery or an open dead letter (I3).
//
// # Files
//
// commands.go has one line for each command, and tables.go one for each table of the state. Most other files hold
// one subject: its state, the rules that change it, its rows and its reads. Long rules have a second file, with the
// suffix _rules.
//
// # Storage and concurrency
//
// The state lives in memory. Each object also has one canonical encoding as a row (tables.go). Checkpoints,
// snapshots and the state hash all use these rows, so they cannot disagree. A [Store] persists them.
//
// One goroutine calls Apply and Restore. All other methods are safe for concurrent use. Unless documented
// otherwise, the process must exit after an error from Apply, Checkpoint or Restore (see I11,
// docs/internals/design.md#checkpoints and docs/internals/design.md#versions-and-feature-levels).
package fsm
