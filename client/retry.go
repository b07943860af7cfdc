package client

import (
	"context"
	"fmt"
	"math/rand/v2"
	"time"
)

// Retry makes a call again after temporary failures and unknown outcomes. So the call must be safe to retry.
type Retry struct {
	// For is the time after which no further attempt begins. With 0, there is one attempt.
	For time.Duration
	// Waiting, if set, is called with the error before each pause.
	Waiting func(error)
}

// Do calls until the call succeeds, its error is not Retryable, or the time or ctx ends. It honours Retry-After. If any
// attempt had an unknown outcome, the error is Unknown.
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
		if ctx.Err() != nil || !Retryable(err) {
			return stillUnknown(err, unknown)
		}
		wait := pause(failures, err)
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
	firstPause    = 100 * time.Millisecond
	maxPause      = 3 * time.Second
	maxRetryAfter = 30 * time.Second
)

// pause returns the wait after some failures in a row, of which err was the last. The random part comes on top of
// Retry-After, because a node gives all its clients the same value.
func pause(failures int, err error) time.Duration {
	backoff := min(firstPause<<min(failures-1, 5), maxPause)
	return min(RetryAfter(err), maxRetryAfter) + backoff/2 + rand.N(backoff/2)
}

// sleep reports whether d has passed before ctx ended.
func sleep(ctx context.Context, d time.Duration) bool {
	if d > 0 {
		select {
		case <-ctx.Done():
		case <-time.After(d):
		}
	}
	return ctx.Err() == nil
}
