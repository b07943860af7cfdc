package oidc

import (
	"context"
	"fmt"
	"log/slog"
	"sync/atomic"
	"time"

	"penstock/internal/loop"
)

const (
	refreshInterval = 5 * time.Minute  // a withdrawn key stops working after this time
	retryInterval   = 30 * time.Second // after a failed fetch
	minFetchGap     = 2 * time.Second  // however many tokens name an unknown key
	maxKeyAge       = 24 * time.Hour   // how long the keys stay valid while the issuer is down
	maxWaiters      = 64               // requests that wait for a fetch, each holding a connection
)

// keyCache holds the issuer's keys. Only run fetches them, so requests cannot multiply the load on the issuer.
type keyCache struct {
	fetch func(context.Context) (*keySet, error)
	log   *slog.Logger

	wanted  chan struct{} // asks run for an early fetch
	waiters chan struct{} // a semaphore

	keys    atomic.Pointer[keySet]
	failing atomic.Bool
	next    atomic.Pointer[chan struct{}] // closed at the end of the next fetch that starts
}

// noKeys is the key set before the first fetch, and after maxKeyAge without one.
var noKeys = &keySet{}

func newKeyCache(fetch func(context.Context) (*keySet, error), log *slog.Logger) *keyCache {
	c := &keyCache{fetch: fetch, log: log, wanted: make(chan struct{}, 1), waiters: make(chan struct{}, maxWaiters)}
	c.keys.Store(noKeys)
	c.next.Store(new(make(chan struct{})))
	return c
}

func (c *keyCache) current() *keySet {
	if keys := c.keys.Load(); time.Since(keys.fetched) < maxKeyAge {
		return keys
	}
	return noKeys
}

// refresh waits for a fetch that starts after the call, because a running one may have missed a new key.
// The error wraps ErrUnavailable. Its cause is only in the log, because the caller is not authenticated.
func (c *keyCache) refresh(ctx context.Context) error {
	select {
	case c.waiters <- struct{}{}:
		defer func() { <-c.waiters }()
	default:
		return fmt.Errorf("%w: too many requests are waiting for the issuer's keys", ErrUnavailable)
	}

	done := *c.next.Load()
	select {
	case c.wanted <- struct{}{}:
	default:
	}

	select {
	case <-done:
		if !c.failing.Load() {
			return nil
		}
	case <-ctx.Done():
	}
	return fmt.Errorf("%w: the node cannot fetch the issuer's keys; its log has the reason", ErrUnavailable)
}

func (c *keyCache) run(ctx context.Context) {
	for {
		done := *c.next.Swap(new(make(chan struct{})))
		due := time.After(c.update(ctx))
		close(done)

		if !loop.Sleep(ctx, minFetchGap) {
			return
		}
		select {
		case <-due:
		case <-c.wanted:
		case <-ctx.Done():
			return
		}
	}
}

// update fetches the keys once, and returns the time until the next regular fetch.
func (c *keyCache) update(ctx context.Context) time.Duration {
	keys, err := c.fetch(ctx)
	if err != nil {
		if !c.failing.Swap(true) && ctx.Err() == nil {
			// The error may quote a whole response body.
			c.log.Error("cannot fetch the OIDC keys", "cached_keys", len(c.current().keys), "error", fmt.Sprintf("%.512s", err))
		}
		return retryInterval
	}

	previous := c.keys.Swap(keys)
	if c.failing.Swap(false) || previous.digest != keys.digest {
		c.log.Info("OIDC keys loaded", "keys", len(keys.keys))
	}
	return refreshInterval
}
