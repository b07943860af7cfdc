// Package emit delivers the pending batches of one emitter through a sink. A batch is a group of
// events delivered together. The package handles ordering, retries and dead letters.
// Package emit/sink defines the interface to a destination, and package emit/target makes every attempt.
//
// # The parts of a Run
//
// [Run] has one loop, the runner. It reads batches, keeps their order, writes dead letters and commits outcomes. It leaves
// the attempts to one of two modes: push sends batches to a sink, and pull leases them to the workers of a queue.
//
//	Source ─> reader ─> lanes ─┬─> push ─> chooser ─> target ─> sink ─┬─> delivered or failed ────> outbox ─> Proposer
//	            │ ^            └─> pull <─ receive, settle <─ worker ─┤                               ^
//	            v │                                                   └─> given up ─> letterWriter ───┘
//	       delays, spill
//
// The loop's goroutine owns the state of the Run, so that state needs no locks. Reads, attempts and writes run in
// short-lived goroutines, which send their results back to the loop. Backoffs use the monotonic clock, so a step of the wall
// clock doesn't move a retry.
//
// # From a failed webhook to its replay
//
//  1. [Run] reads a batch from its [Source] (reader.go). The batch waits for earlier events with the
//     same key (lanes.go), and then for its turn, a free slot and a permit of the [target.Target] (chooser.go). If the
//     sink asks for that, it takes other waiting batches along (join.go).
//  2. The target checks the lease and the epoch (Valid in config.go), and makes one attempt through the sink (attempt.go).
//     The batch's id is a hash of its place in the log (fsm/ids.go), so every node would send the same one. After a transient
//     failure, [Next] schedules a retry with backoff (retry.go). Meanwhile Run commits the failed attempt, so that a later
//     owner can continue the count.
//  3. After a permanent failure, or when the retry budget is spent, Run gives up (letterwriter.go). It fsyncs one
//     [DeadLetter] per event to this node's volume (package dlq). With on_key_failure: park, a batch that is in a lane is
//     parked instead: it stays pending, and keeps blocking its key (held.go).
//  4. Only after the fsync does Run commit the outcome (outbox.go), which lets the next event of the key go. From here on the
//     state machine is the authority on the dead letter (fsm/letters.go), and the volume is a copy. The log keeps the event
//     for as long as the dead letter is open (fsm/floor.go).
//  5. An operator asks for a replay by id (replay/ids.go), or the owner's periodic scan picks the letter (replay/scan.go).
//     The scan skips poison, letters that the destination has rejected for good, and those that have reached max_retries.
//  6. The replay commits a claim on the dead letter, which excludes other replays and discards (replay/group.go,
//     fsm/replay.go). It then reads the event from the log, and makes one attempt with the original ids through the same
//     target.
//  7. The replay commits its outcome, which ends the claim. A success closes the dead letter, while a failure leaves it open
//     and counts towards max_retries. The volume catches up later.
//
// # From a receive to its acknowledgement
//
//  1. Run reads the event as above. If it has a delay, it waits for that (delays.go). It is ready once the earlier events
//     with its key are done (pull.go).
//  2. A worker calls [Control.Receive] (queue.go). Run commits a lease, and only then responds (pullserve.go).
//  3. The worker calls [Control.Settle]. Run commits the event as delivered, and only then responds.
//  4. If the lease ends first, the event is ready again. Once its attempts are used up, it moves to another queue, is
//     parked, or becomes a dead letter as above (pullspent.go).
//
// # Files
//
// The runner, which both modes share:
//
//	run.go, stop.go      the loop and its shutdown
//	config.go, types.go  the settings of a Run, and the interfaces that it needs
//	idle.go              sleeping without a timer
//	mode.go              what the runner asks of push and pull
//	batch.go             a tracked batch and its phases
//	reader.go, admit.go  reading ahead, and tracking a batch until it is resolved
//	lanes.go             the order of events
//	delays.go, spill.go  events that are set aside: until their time, or until their key moves
//	due.go               when an event is due
//	keyhasher.go         replacing order keys by their hashes
//	transformer.go       evaluating the expressions of a transform, within the channel's turn
//	expiry.go            discarding events that were not delivered in time
//	delaycontrol.go      how operators list delayed events, and send one early
//	memory.go            payloads and attempts, within the node's budget (package emit/budget)
//	capacity.go          tracked batches, within the same budget
//	history.go           the failed attempts that a dead letter lists
//	slots.go             the limit on concurrent attempts
//	outcomes.go          turning results into outcomes
//	outbox.go            collecting outcomes, and committing them
//	letterwriter.go      writing dead letters to the volume
//	letterreload.go      dropping their payloads while the volume fails
//	stuck.go, status.go  Control: how operators inspect a Run, and retry what blocks a key
//	metrics.go, latencies.go, fifo.go
//
// Push:
//
//	push.go              its fields, and its side of mode.go
//	chooser.go           which batch goes next, with the list of all rules
//	schedule.go          the batches that wait for the chooser
//	search.go            finding events that succeed behind a burst of failing ones
//	throttledkeys.go     the keys that the destination has rate-limited
//	attempt.go           one attempt and its consequences
//	retry.go             the time of the next attempt and its reason, also for explain
//	join.go, partial.go  one attempt at several batches; one with a different result for each event
//	giveup.go            giving up old events in an outage
//	inherit.go           continuing an outage that began under an earlier Run
//	held.go              parked batches that only an operator sends again
//	urgent.go            the retries that operators ask for
//	pushstatus.go, failurelog.go
//
// Pull:
//
//	queue.go             the calls of workers
//	pull.go              its fields, the states of a message, and its side of mode.go
//	pullserve.go         leases and acknowledgements
//	pullgroups.go        several events of one key in one receive
//	pullspent.go         events whose attempts are used up
//	pullstatus.go
//
// For package emit/replay:
//
//	replaystatus.go      the result for each id
//
// The package imports no kind of sink. Those are in webhook/, file/, stdout/ and pluginsink/, and package emit/factory opens them.
//
// # Guarantees
//
//   - A delivery is done only once its outcome is committed. After a crash before that commit, the batch is sent again
//     with the same ids (P6).
//   - A dead letter is fsynced before its outcome is proposed (I8). If the write fails, the delivery stays
//     pending and the emitter is blocked: it starts nothing new until a write succeeds.
//   - A Run gives up on a deliverable event only after one of its own attempts has failed, unless the event was rejected or
//     has expired. To give up without a last attempt, it needs a failure under its present lease (giveup.go).
//   - A batch that the destination has rejected for good is sent again only by an operator, once that failure is committed.
//     So is a parked batch that has exhausted its retries ([spec.Emitter.ParkedExhausted]).
//   - With order key or total, an event is first sent only after all earlier events of its lane are delivered
//     or have a committed final outcome. Duplicates may arrive late, but first arrivals are in order.
//   - No attempt starts before its events are due, unless an operator asks for it (P15).
//   - With expire_after, a batch is discarded only once all its events have expired. No attempt starts more than a second
//     after that, unless an operator asks for it.
//   - With at-most-once, the attempt is announced in the log first and is never retried.
//   - Deps.Budget bounds the memory of all Runs together, and a batch of any size still gets its attempt.
//   - Each Run has its own slots and throttle, but because they share that budget, failing emitters can make the others
//     wait for memory. Destinations that are known to hang have a separate pool, which limits that effect (memory.go).
//   - Without the lease, a Run neither starts attempts nor proposes. It resumes when the lease returns.
//
// The package stores nothing and knows nothing of Raft; node/dispatch/owner implements its interfaces. The decisions and
// their costs are in docs/internals/design/delivery.md#delivering-events.
package emit
