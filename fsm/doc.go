// Package fsm is the deterministic state machine that interprets the committed log. It tracks channels,
// source offsets, dedup keys, batches, emitter ownership, delivery outcomes, dead letters and the audit
// trail. It stores no payloads, does not know which nodes are alive, and sends nothing.
//
// # The path of an event
//
//  1. The event arrives in a committed log entry, as part of a request. [Machine.Apply] takes the time from the entry,
//     and applies its commands in order (machine.go). A request can still be rejected as a whole (request.go).
//  2. If the channel remembers the id that the producer gave it, the event is a duplicate and goes no further (dedup.go).
//     Otherwise it is accepted and gets the channel's next sequence number. Its payload stays in the log, and a sparse
//     index leads back to it (points.go).
//  3. If the request says how far its sender has read, the same command merges that into the channel's source offsets, so
//     an offset is never saved without its events (offsets.go).
//  4. Each emitter of the channel now owes a delivery, and adds the event to its open batch, which closes by count, size
//     or age. This grouping is called compaction, although it drops no event and leaves the log as it is (batches.go).
//  5. Outside this package, the node that owns the emitter reads the closed batch from the log, sends it, and commits an
//     outcome (outcomes.go). A failure that will be retried leaves the delivery pending (retries.go). A final outcome
//     resolves it, usually as delivered or as a dead letter (resolved.go, letters.go).
//  6. Once no pending batch or open dead letter needs that part of the log, the floor rises past the entry. The horizon
//     follows when retention allows, and nodes can then delete the entry (floor.go). An event that waits for long can be
//     copied to the end of the log, so that the floor need not wait with it (carried.go).
//
// # Terms
//
//   - A stamp is the cluster time in a log entry, in Unix nanoseconds. It is the only clock here.
//   - An event's position is the index of its log entry and its ordinal in that entry.
//   - A sequence number counts the accepted events of a channel, starting at 1.
//   - A request holds the events that a producer or a source sent together. A batch is a range of events delivered
//     together.
//   - A delivery is one event for one emitter. It is pending until it is resolved, which need not mean that it succeeded.
//   - A creation index identifies a channel or an emitter. Unlike a name, it is not reused after a deletion.
//   - The floor is the lowest log index that deliveries need. The horizon is the lowest readable index.
//
// # Guarantees
//
//   - The same log produces the same state byte for byte, also from any checkpoint or snapshot (I4). The
//     package therefore uses no system clock, randomness, network or goroutines.
//   - The ledger balances at every applied index (I5).
//   - A pending batch keeps its range and its id once it is closed, and an event's position never changes (I6).
//   - A source offset never decreases (I7).
//   - The floor never passes the entry that now holds a pending delivery or an open dead letter (I3).
//
// # Files
//
// Read machine.go and request.go first, then the drawing in emitter.go, and then batches.go, outcomes.go and floor.go.
//
// commands.go has one line for each command, and tables.go one for each table of the state. Most other files hold one
// subject: its state, the rules that change it, its rows and its reads. Long rules have a second file, with the suffix
// _rules.
//
//	Applying entries    machine, state, commands, check, signals
//	Channels            channel, active, restore
//	Accepting events    request, rejects, dedup, dedupindex, dedupbound
//	Sources             offsets, offsetguard, sources, gap
//	Finding events      points, entries, history
//	Delivering          emitter, batches, ids, timeline, marks, routing, owners, outcomes, resolved, queues, delayed, purge
//	Failures, replays   retries, stuck, letters, closedletters, replay, job, move
//	Freeing the log     floor, carried, needed, payloads, changes
//	Accounting          ledger, backlog, holdings, written, audit
//	The cluster         meta, calendar, feature, level, level_next, fork, removed
//	Saving the state    rows, tables, store, checkpoint, rewrite, head, snapshot, detached
//	Checking the state  hash, terms, inspect
//
// # Storage and concurrency
//
// The state lives in memory. Each object also has one canonical encoding as a row (tables.go). Checkpoints,
// snapshots and the state hash all use these rows, so they cannot disagree. A [Store] persists them.
//
// One goroutine calls Apply and Restore. All other methods are safe for concurrent use. Unless documented
// otherwise, the process must exit after an error from Apply, Checkpoint or Restore (see I11,
// docs/internals/design/retention.md#checkpoints and docs/internals/design/membership.md#versions-and-feature-levels).
package fsm
