package emit

import "time"

// mode is the part of a Run that starts attempts. push sends batches to a sink (push.go), and pull leases them to the
// workers of a queue (pull.go). Reading, lanes, outcomes and dead letters are the runner's, and the same for both.
//
// A mode owns its fields, and the runner reaches it only through these methods. The loop goroutine calls them all.
type mode interface {
	readPolicy
	batchSteps
	operatorActions
}

// readPolicy tells the runner how far to read, and what to set aside.
type readPolicy interface {
	// wantsMore reports whether the runner should read further batches.
	wantsMore() bool
	// mustRead reports whether a caller waits for a batch that has not been read yet.
	mustRead() bool
	// mayBeStuck reports whether the lane that begins with head may be blocked for long.
	mayBeStuck(head *trackedBatch) bool
	// throttledUntil returns the end of the destination's rate limit on a key. listed stays true a little longer.
	throttledUntil(key uint64) (until time.Time, listed bool)
	waiting() waitCounts
}

// waitCounts are the numbers of batches that wait with a mode. They overlap.
type waitCounts struct {
	untried   int // are free of their lanes, and wait for the mode to start them for the first time
	deferred  int // wait because of an earlier attempt
	scheduled int // are not due yet, or parked
	limited   int // their last attempt was rate-limited
	leased    int // a worker has them
}

// batchSteps takes a batch from its read to the commit of its final outcome.
type batchSteps interface {
	// enter takes a batch that the runner has begun to track, and puts it into its lanes.
	enter(batch *trackedBatch, prior Prior)
	// unblock is called when a batch that had to wait has reached the head of all its lanes.
	unblock(batch *trackedBatch, now time.Time)
	// start starts the attempts that are due.
	start(now time.Time)
	// nextStart returns when time alone makes more attempts due, or zero.
	nextStart() time.Time
	// everySecond does the work that nothing signals.
	everySecond(now time.Time)
	// expireWaiting discards the batches that have expired by the cluster's time now, unless they have an attempt or a lease.
	expireWaiting(now int64)
	// idle reports whether everySecond has nothing to do, if no batch is tracked.
	idle() bool
	// committed is called when a report is in the log. After a final outcome, the mode calls runner.finish.
	committed(rep report)
	// forget is called by runner.finish.
	forget(batch *trackedBatch)
	// stop is called once, when the shutdown begins.
	stop(now time.Time)
}

// operatorActions serves the methods of Control.
type operatorActions interface {
	// withdraw removes and returns the matching batches that wait for a further attempt. Running ones are not among them.
	withdraw(match func(*trackedBatch) bool) []*trackedBatch
	// withdrawOne is withdraw for one batch, and reports whether it was waiting. A job may call it for tens of thousands.
	withdrawOne(batch *trackedBatch) bool
	// retryNow takes back a withdrawn batch, whose operator waits for its attempt.
	retryNow(batch *trackedBatch)
	// released follows enter for a batch whose delay an operator has ended. The operator waits for batch.respond.
	released(batch *trackedBatch)
	// retryAll ends the waits as Control.RetryAll says, and returns the number of stuck batches that are now due.
	retryAll(now time.Time) (stuck int)
	// describe completes the runner's status.
	describe(s *Status, now time.Time)
	// lastFailure returns the reason of the latest failed attempt at a destination, or "".
	lastFailure() string
}
