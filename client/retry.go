package client

import (
	"context"
	"fmt"
	"math/rand/v2"
	"time"
)

// Retry repeats a call after temporary failures and unknown outcomes, so the call must be idempotent.
type Retry struct {
	// For is the time after which no further attempt begins. With 0, there is one attempt.
	For time.Duration
	// Waiting, if set, is called with the error before each pause.
	Waiting func(error)
	// Also, if set, selects errors that are retried although they are not Retryable.
	Also func(error) bool
}

// Do runs call until it succeeds, fails with an error that is not Retryable, or runs out of time, or until ctx ends. It
// honours Retry-After. If any attempt had an unknown outcome, so does the returned error.
func (r Retry) Do(ctx context.Context, call func() error) error {
	deadline := time.Now().Add(r.For)
	var unknown error
	for failures := 1; ; failures++ {
		err := call()
		if err == nil {
			return nil
		}

		if Unknown(err) {
			unknown = err
		}
		mayPass := Retryable(err) || (r.Also != nil && r.Also(err))
		if ctx.Err() != nil || !mayPass {
			return stillUnknown(err, unknown)
		}

		wait := retryDelay(failures, err)
		if time.Now().Add(wait).After(deadline) {
			return fmt.Errorf("gave up after %s: %w", r.For, stillUnknown(err, unknown))
		}

		if r.Waiting != nil {
			r.Waiting(err)
		}
		if !sleep(ctx, wait) {
			return stillUnknown(err, unknown)
		}
	}
}

const (
	minBackoff    = 100 * time.Millisecond
	maxBackoff    = 3 * time.Second
	maxRetryAfter = 30 * time.Second
)

// retryDelay returns how long to wait after a number of consecutive failures, of which err was the last. The jitter is added on
// top of Retry-After, because a node gives all its clients the same value.
func retryDelay(failures int, err error) time.Duration {
	backoff := min(minBackoff<<min(failures-1, 5), maxBackoff)
	return min(RetryAfter(err), maxRetryAfter) + backoff/2 + rand.N(backoff/2)
}

// sleep waits for d, and returns false if ctx has ended.
func sleep(ctx context.Context, d time.Duration) bool {
	if d > 0 {
		select {
		case <-ctx.Done():
		case <-time.After(d):
		}
	}
	return ctx.Err() == nil
}
