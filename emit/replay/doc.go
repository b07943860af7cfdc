// Package replay sends events again, either dead letters or events that were already delivered. It runs on the emitter's owner
// and shares the target of its [emit.Run], so replays obey the same lease and throttle as first deliveries. Only a replay by
// id passes the throttle at once, because an operator is waiting for it.
//
// There are three kinds of replay: by id, on a schedule, and as a job. Each only supplies batches and records the results,
// while a [Replay] keeps their order and makes the attempts. A [Replayer] is the supplier for the first two kinds, and
// package node/dispatch/job for the third.
//
// # Files
//
//	replay.go, order.go, slots.go     the waits, attempts and order of every replay
//	rules.go                          the differences between the kinds, and their retry budgets
//	ids.go, scan.go                   replays of an operator's ids, and scheduled ones
//	replayer.go, group.go, choice.go  their claims, filters and outcomes
//	letterstore.go                    what a Replayer needs from the replicated state
package replay
