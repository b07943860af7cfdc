// Package emit delivers the pending batches of one emitter through a sink. A batch is a group of
// events delivered together. The package handles ordering, retries, dead letters and replay.
// Package emit/sink defines the interface to a destination, and package emit/target makes every attempt.
//
// # From a failed webhook to its replay
//
//  1. [Run] reads a batch from its [Source] (reader.go). The batch waits for earlier events with the
//     same key and for a free slot (schedule.go), and then for a permit of the [target.Target]. If the sink asks for
//     that, it takes other waiting batches along (join.go).
//  2. The target makes one attempt through the sink (attempt.go). After a transient failure, [Next]
//     schedules a retry (retry.go).
//  3. After a permanent failure, or when the retry budget is spent, Run gives up (letterwriter.go). It fsyncs one
//     [DeadLetter] per event to this node's volume (package dlq).
//  4. Only then does Run commit the outcome (outbox.go). From here on the state machine is the authority
//     on the dead letter (fsm/letters.go), and the log keeps its event. The volume is just a copy.
//  5. An operator (replayids.go) or the schedule (rescan.go) starts a replay. The [Replayer] looks up the
//     [OpenLetter] and commits a claim on it, which excludes other replays and discards (fsm/replay.go).
//  6. A [Replay] sends the event with its original ids (replay.go), as it does for a job. The Replayer commits the
//     outcome, and finally updates the volume (replaygroup.go).
//
// # Queues
//
// An emitter of the kind queue replaces step 2: workers call [Control.Receive] and [Control.Settle]. mode.go has the
// seam, and pull.go the story.
//
// # Guarantees
//
//   - A delivery is done only once its outcome is committed. After an earlier crash the batch is sent again
//     with the same ids (P6).
//   - A dead letter is fsynced before its outcome is proposed (I8). If the write fails, the delivery stays
//     pending and the emitter is blocked: it starts nothing new until a write succeeds.
//   - A Run gives up on no deliverable event until one of its own attempts has failed.
//   - With order key or total, an event is first sent only after all earlier events of its lane are delivered
//     or have a committed final outcome. Duplicates may arrive late, but first arrivals are in order.
//   - With at-most-once, the attempt is announced in the log first and is never retried.
//   - Runs share only their [Deps], so a failing emitter does not slow down the others.
//   - Deps.Capacity, Config.MemoryBytes and Config.Emitter.Concurrency bound the memory.
//   - Without the lease, a Run neither starts attempts nor proposes. It resumes when the lease returns.
//
// The package stores nothing and knows nothing of Raft; node/dispatch/owner implements its interfaces. DESIGN.md in
// this directory explains the decisions.
package emit
