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
//  2. The target makes one attempt through the sink (attempt.go). After a transient failure, [Next]
//     schedules a retry (retry.go).
//  3. After a permanent failure, or when the retry budget is spent, Run gives up (letterwriter.go). It fsyncs one
//     [DeadLetter] per event to this node's volume (package dlq).
//  4. Only then does Run commit the outcome (outbox.go). From here on the state machine is the authority
//     on the dead letter (fsm/letters.go), and the log keeps its event. The volume is just a copy.
//  5. An operator or the schedule starts a replay (package emit/replay). It commits a claim on the dead letter, which
//     excludes other replays and discards (fsm/replay.go).
//  6. The replay sends the event with its original ids, commits the outcome, and finally updates the volume.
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
//	pullspent.go         events whose attempts are used up
//	pullstatus.go
//
// For package emit/replay:
//
//	postpone.go          the replay of an event that is not due
//	replaystatus.go      the result for each id
//
// newsink.go opens a sink of one of the kinds in webhook/, file/, stdout/ and pluginsink/. trial.go tests a destination.
//
// # Guarantees
//
//   - A delivery is done only once its outcome is committed. After an earlier crash the batch is sent again
//     with the same ids (P6).
//   - A dead letter is fsynced before its outcome is proposed (I8). If the write fails, the delivery stays
//     pending and the emitter is blocked: it starts nothing new until a write succeeds.
//   - A Run gives up on no deliverable event until one of its own attempts has failed, or the event was rejected or has expired.
//   - A batch that the destination has rejected for good is sent again only by an operator, once that failure is committed.
//     So is a parked batch that has exhausted its retries ([spec.Emitter.ParkedExhausted]).
//   - With order key or total, an event is first sent only after all earlier events of its lane are delivered
//     or have a committed final outcome. Duplicates may arrive late, but first arrivals are in order.
//   - No attempt starts before its events are due, unless an operator asks for it (P15).
//   - With expire_after, a batch is discarded only once all its events have expired. No attempt starts more than a second
//     after that, unless an operator asks for it.
//   - With at-most-once, the attempt is announced in the log first and is never retried.
//   - Runs share only their [Deps], so a failing emitter does not slow down the others.
//   - Deps.Budget bounds the memory of all Runs together, and a batch of any size still gets its attempt.
//   - Without the lease, a Run neither starts attempts nor proposes. It resumes when the lease returns.
//
// The package stores nothing and knows nothing of Raft; node/dispatch/owner implements its interfaces. The decisions and
// their costs are in docs/internals/design.md#delivering-events.
package emit
