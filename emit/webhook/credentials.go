package webhook

import (
	"context"
	"fmt"
	"sync"
	"time"

	"penstock/internal/foreign"
)

const (
	// assumedLife is that of a credential whose issuer names none.
	assumedLife = 5 * time.Minute
	// shortestLife bounds the rate of fetches, if an issuer names a shorter life or one that is over.
	shortestLife = time.Second
	// A credential is not used in the last tenth of its life, up to expiryMargin, so that it still holds when it arrives.
	expiryMargin = 10 * time.Second
	// After a failed fetch the next one waits for a pause, which doubles from firstPause to longestPause.
	firstPause   = time.Second
	longestPause = 10 * time.Second
	// dropPause is the least time between two drops, for a destination that rejects every credential.
	dropPause = 10 * time.Second
	// maxToken bounds a token, in bytes. Few servers accept a longer header.
	maxToken = 16 << 10
)

// credential is a bearer token, or keys of AWS with an optional session token. It does not change once it is shared.
type credential struct {
	token            string
	keyID, secretKey string
	// expires is the issuer's word, or zero.
	expires time.Time
	// formerToken may still be valid, so the scrubber hides it too.
	formerToken string

	secrets     foreign.Scrubber
	secretsOnce sync.Once
}

// scrubber hides the credential. All attempts share it, because the issuer chooses how long a token is, and
// encoding a long one in all its forms is costly.
func (c *credential) scrubber() *foreign.Scrubber {
	c.secretsOnce.Do(func() {
		c.secrets.Add(redacted, c.token)
		c.secrets.Add(redacted, c.formerToken)
		c.secrets.Add(redacted, c.secretKey)
	})
	return &c.secrets
}

// usable reports whether the credential is short enough, and fits into headers.
func (c *credential) usable() bool {
	return len(c.token)+len(c.keyID)+len(c.secretKey) <= maxToken && validHeaderValue(c.token) && validHeaderValue(c.keyID)
}

// credentialCache holds the one credential of a sink, and runs at most one fetch at a time. Only attempts start a
// fetch, so an idle sink has no timer and no goroutine. It is safe for concurrent use.
type credentialCache struct {
	timeout time.Duration // of a fetch

	mu        sync.Mutex
	inputs    string      // the secrets to which the other fields belong
	current   *credential // the latest one, or nil; usable only before useUntil
	renewAt   time.Time
	useUntil  time.Time
	running   *fetch // or nil
	failure   error  // of the latest fetch
	pause     time.Duration
	nextFetch time.Time
	dropped   time.Time
}

// fetch is one request for a credential. Its results are set before done is closed.
type fetch struct {
	inputs string
	cancel context.CancelFunc
	done   chan struct{}
	got    *credential
	err    error
}

// get returns the credential for these inputs. If one is due, it calls obtain in the background, with a timeout of its
// own. It waits for that only if it has no valid credential. from names the issuer for errors.
func (c *credentialCache) get(ctx context.Context, from, inputs string, obtain func(context.Context) (*credential, error)) (*credential, error) {
	for {
		got, running, err := c.look(inputs, obtain)
		if running == nil {
			return got, err
		}
		select {
		case <-running.done:
		case <-ctx.Done():
			return nil, fmt.Errorf("%s gave no response in time", from)
		}
		if running.inputs == inputs {
			return running.got, running.err
		}
	}
}

// look returns a valid credential, or else a fetch to wait for, or else the failure that has begun the pause.
func (c *credentialCache) look(inputs string, obtain func(context.Context) (*credential, error)) (*credential, *fetch, error) {
	c.mu.Lock()
	defer c.mu.Unlock()
	if inputs != c.inputs {
		if c.running != nil {
			return nil, c.running, nil
		}
		c.inputs = inputs
		c.expire()
		c.pause = 0
		c.nextFetch = time.Time{}
	}
	now := time.Now()
	if c.running == nil && !now.Before(c.renewAt) && !now.Before(c.nextFetch) {
		c.start(obtain)
	}
	switch {
	case now.Before(c.useUntil):
		return c.current, nil, nil
	case c.running != nil:
		return nil, c.running, nil
	}
	return nil, nil, c.failure
}

// expire ends the use of the current credential. The caller holds mu.
func (c *credentialCache) expire() {
	c.renewAt = time.Time{}
	c.useUntil = time.Time{}
}

// start begins a fetch. The caller holds mu.
func (c *credentialCache) start(obtain func(context.Context) (*credential, error)) {
	ctx, cancel := context.WithTimeoutCause(context.Background(), c.timeout, errTimeout)
	f := &fetch{inputs: c.inputs, cancel: cancel, done: make(chan struct{})}
	c.running = f
	go func() {
		defer close(f.done)
		defer cancel()
		began := time.Now()
		f.got, f.err = obtain(ctx)
		c.finish(f, began)
	}()
}

// finish counts a credential's life from the start of its fetch, and on the monotonic clock.
func (c *credentialCache) finish(f *fetch, began time.Time) {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.running = nil
	c.failure = f.err
	if f.err != nil {
		c.pause = min(max(2*c.pause, firstPause), longestPause)
		c.nextFetch = time.Now().Add(c.pause)
		return
	}
	life := assumedLife
	if !f.got.expires.IsZero() {
		life = max(time.Until(f.got.expires), shortestLife)
	}
	if c.current != nil {
		f.got.formerToken = c.current.token
	}
	c.current = f.got
	c.renewAt = began.Add(life / 4 * 3)
	c.useUntil = began.Add(life - min(life/10, expiryMargin))
	c.pause = 0
}

// drop ends the use of a credential that the destination has rejected, unless a newer one has replaced it.
func (c *credentialCache) drop(rejected *credential) {
	c.mu.Lock()
	defer c.mu.Unlock()
	if rejected == c.current && time.Since(c.dropped) >= dropPause {
		c.expire()
		c.dropped = time.Now()
	}
}

// latest returns the last credential that was fetched, valid or not, or nil.
func (c *credentialCache) latest() *credential {
	c.mu.Lock()
	defer c.mu.Unlock()
	return c.current
}

// close ends a running fetch.
func (c *credentialCache) close() {
	c.mu.Lock()
	running := c.running
	c.mu.Unlock()
	if running != nil {
		running.cancel()
		<-running.done
	}
}
