// Package signin gets short-lived credentials and keeps them fresh. A [Grant] asks an OAuth2 token server for a token,
// and a [Cache] shares one credential of any kind among concurrent callers.
//
// The node's webhooks and the connectors both use it, so that they accept the same providers. It is not part of the
// plugin protocol, and imports only the standard library.
package signin

import (
	"context"
	"errors"
	"sync"
	"time"
)

// AssumedLife is the lifetime assumed for a credential whose issuer does not specify one.
const AssumedLife = 5 * time.Minute

// DropPause is the minimum time between two drops. It limits renewals when a destination rejects every credential.
const DropPause = 10 * time.Second

const (
	// A credential is not used in the last tenth of its lifetime, capped at expiryMargin, so that it does not expire in
	// transit.
	expiryMargin = 10 * time.Second

	// The backoff after a failed fetch doubles from minBackoff up to maxBackoff.
	minBackoff = time.Second
	maxBackoff = 10 * time.Second
	// toleratedExpiries is how many credentials in a row may arrive expired before that counts as a failure. Some issuers
	// return the same token until its very end, so one or two are normal.
	toleratedExpiries = 5
)

// Get returns these errors in addition to those of its Fetch.
var (
	// ErrNoResponse means that the caller's context ended during a fetch.
	ErrNoResponse = errors.New("no response in time")
	// ErrBetweenCredentials means that the caller's context ended while the cache waited to ask for the successor of an
	// expired credential. Nothing is wrong, so the caller should try again shortly.
	ErrBetweenCredentials = errors.New("the credential has expired, and its successor is not there yet")
	// ErrExpired means that several credentials in a row had no life left when they arrived.
	ErrExpired = errors.New("each new credential has already expired when it arrives")
)

// Fetch requests a credential from an issuer. The lifetime is measured from the start of the call.
type Fetch[T any] func(context.Context) (credential T, life time.Duration, err error)

// Cache holds one credential, and never returns it once it has expired. It runs at most one fetch at a time. Only Get
// starts a fetch, so an idle cache has no timer and no goroutine. It is safe for concurrent use.
type Cache[T comparable] struct {
	// Timeout limits each fetch. TimeoutCause, if set, is then the cause of its context.
	Timeout      time.Duration
	TimeoutCause error
	// MaxAge, if set, is the age from which Get waits for a renewal, and returns the old credential only if that fails.
	// It is for callers that do not learn of rejections, and so cannot call Drop.
	MaxAge time.Duration

	mu           sync.Mutex
	inputs       string // the secrets to which the other fields belong
	current      T      // the latest credential; usable only before useUntil
	fetchedAt    time.Time
	useUntil     time.Time
	renewAt      time.Time
	lastLifetime time.Duration // as the issuer named it
	dropped      time.Time

	running      *flight[T] // or nil
	failure      error      // of the latest fetch
	expiries     int        // credentials in a row that arrived expired
	backoff      time.Duration
	backoffUntil time.Time
}

// flight is one call of a Fetch. Its results are set before done is closed.
type flight[T any] struct {
	inputs    string
	cancel    context.CancelFunc
	done      chan struct{}
	abandoned bool // by Reset; guarded by the cache's mutex

	credential T
	useUntil   time.Time
	err        error
}

// Get returns the credential for inputs, which stands for the secrets that fetch uses. If a renewal is due, it calls
// fetch in the background, and waits for that only if it has no valid credential. If a credential arrives expired, Get
// asks again after a second.
func (c *Cache[T]) Get(ctx context.Context, inputs string, fetch Fetch[T]) (T, error) {
	var zero T
	for {
		found := c.consult(inputs, fetch)

		switch running := found.running; {
		case running != nil:
			select {
			case <-running.done:
			case <-ctx.Done():
				return zero, ErrNoResponse
			}
			// The result comes from the flight, because a caller with other inputs may already have emptied the cache.
			if running.inputs == inputs && time.Now().Before(running.useUntil) {
				return running.credential, nil
			}
			if running.inputs == inputs && running.err != nil {
				return zero, running.err
			}

		case found.wait > 0:
			select {
			case <-time.After(found.wait):
			case <-ctx.Done():
				return zero, ErrBetweenCredentials
			}

		default:
			return found.credential, found.err
		}
	}
}

// lookup is the outcome of consulting the cache. Exactly one of its fields is set.
type lookup[T any] struct {
	credential T
	running    *flight[T]
	wait       time.Duration // until the next fetch may start
	err        error
}

// consult starts a fetch if one is due. It returns a credential, an error, or something for the caller to wait for.
func (c *Cache[T]) consult(inputs string, fetch Fetch[T]) lookup[T] {
	c.mu.Lock()
	defer c.mu.Unlock()

	if inputs != c.inputs {
		if c.running != nil {
			return lookup[T]{running: c.running}
		}
		c.inputs = inputs
		c.expire()
		c.clearFailures()
	}

	now := time.Now()
	untilFetch := max(c.renewAt.Sub(now), c.backoffUntil.Sub(now))
	if c.running == nil && untilFetch <= 0 {
		c.start(fetch)
	}

	valid := now.Before(c.useUntil)
	tooOld := c.MaxAge > 0 && now.Sub(c.fetchedAt) >= c.MaxAge
	switch {
	case c.running != nil && (!valid || tooOld):
		return lookup[T]{running: c.running}
	case valid:
		return lookup[T]{credential: c.current}
	case c.failure != nil:
		return lookup[T]{err: c.failure}
	}
	return lookup[T]{wait: untilFetch}
}

// start begins a fetch. The caller holds mu.
func (c *Cache[T]) start(fetch Fetch[T]) {
	ctx, cancel := context.WithTimeoutCause(context.Background(), c.Timeout, c.TimeoutCause)
	f := &flight[T]{inputs: c.inputs, cancel: cancel, done: make(chan struct{})}
	c.running = f

	go func() {
		defer close(f.done)
		defer cancel()

		began := time.Now()
		credential, life, err := fetch(ctx)

		c.mu.Lock()
		defer c.mu.Unlock()
		c.running = nil
		if f.abandoned {
			return
		}
		if err == nil {
			err = c.store(credential, began, life)
		}

		c.failure = err
		if err != nil {
			c.backoff = min(max(2*c.backoff, minBackoff), maxBackoff)
			c.backoffUntil = time.Now().Add(c.backoff)
		}

		f.credential = c.current
		f.useUntil = c.useUntil
		f.err = err
	}()
}

// store saves the result of a fetch, and measures its lifetime on the monotonic clock. The caller holds mu.
func (c *Cache[T]) store(credential T, began time.Time, life time.Duration) error {
	// A shrinking lifetime is probably what remains of the previous credential's, and the issuer may have rounded it up.
	countsDown := life > 0 && life < c.lastLifetime
	c.lastLifetime = life
	if countsDown {
		life -= time.Second
	}

	useUntil := began.Add(life - min(life/10, expiryMargin))
	if !time.Now().Before(useUntil) {
		// The current credential may be the very one that the issuer has just declared expired.
		c.expire()
		c.expiries++
		if c.expiries > toleratedExpiries {
			return ErrExpired
		}
		c.backoffUntil = time.Now().Add(minBackoff)
		return nil
	}

	reuse := max(life/4*3, minBackoff)
	if c.MaxAge > 0 {
		reuse = min(reuse, c.MaxAge)
	}

	c.current = credential
	c.fetchedAt = began
	c.useUntil = useUntil
	c.renewAt = began.Add(reuse)
	c.clearFailures()
	return nil
}

// expire ends the use of the current credential. The caller holds mu.
func (c *Cache[T]) expire() {
	c.renewAt = time.Time{}
	c.useUntil = time.Time{}
}

// clearFailures clears the recorded failures and their backoff. The caller holds mu.
func (c *Cache[T]) clearFailures() {
	c.failure = nil
	c.expiries = 0
	c.backoff = 0
	c.backoffUntil = time.Time{}
}

// Drop invalidates a credential that the destination has rejected. It does nothing if a newer one has replaced it, or if
// the last drop was less than DropPause ago.
func (c *Cache[T]) Drop(rejected T) {
	c.mu.Lock()
	defer c.mu.Unlock()
	if rejected == c.current && time.Since(c.dropped) >= DropPause {
		c.expire()
		c.dropped = time.Now()
	}
}

// Reset makes the next Get ask the issuer, regardless of any pause. It abandons a running fetch, whose credential may
// predate the change that led to the reset. It does not block.
func (c *Cache[T]) Reset() {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.expire()
	c.clearFailures()
	if c.running != nil {
		c.running.abandoned = true
		c.running.cancel()
	}
}

// Latest returns the last credential that was in use, valid or not, or the zero value.
func (c *Cache[T]) Latest() T {
	c.mu.Lock()
	defer c.mu.Unlock()
	return c.current
}

// Close ends a running fetch, and waits for it to return.
func (c *Cache[T]) Close() {
	c.mu.Lock()
	running := c.running
	c.mu.Unlock()
	if running != nil {
		running.cancel()
		<-running.done
	}
}
