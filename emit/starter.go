package emit

import "time"

// starter is a way to start attempts. push sends batches to a sink (push.go), and pull leases them to the workers of a
// queue (pull.go). Reading, lanes, outcomes and dead letters are the runner's. The loop goroutine calls all methods.
type starter interface {
	// wantsMore reports whether the runner should read further batches.
	wantsMore() bool
	// mustRead reports whether a caller waits for a batch that has not been read yet.
	mustRead() bool
	// enter takes a batch that the runner has begun to track. If a lane blocks it, the runner adds it to the schedule
	// once it is free.
	enter(bs *batchState, prior Prior)
	// start starts the attempts that are due, and sets runner.wakeAt if time alone can make more of them due.
	start(now time.Time)
	// forget is called when a batch is resolved.
	forget(bs *batchState)
	// deferred returns the number of batches that wait because of an earlier attempt.
	deferred() int
	// describe completes the runner's status.
	describe(s *Status, now time.Time)
}
