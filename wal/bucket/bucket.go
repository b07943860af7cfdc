package bucket

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"log/slog"
	"math/rand/v2"
	"time"

	"golang.org/x/time/rate"

	"penstock/internal/loop"
)

const (
	// The first attempt is cut short, because one hung connection would stall all later entries, or cause a
	// take-over. For a download, only the time without progress counts.
	firstTimeout, laterTimeout = time.Second, 4 * time.Second

	// An upload also gets the time for its bytes at uploadRate, because socket buffers hide its progress. The rate
	// halves after each timeout, down to minUploadRate, so that a slow link finishes too. Both are bytes per second.
	uploadRate, minUploadRate = 512 << 10, 32 << 10

	// attemptTimeout ends a download that only trickles.
	attemptTimeout = 30 * time.Minute

	minBackoff, maxBackoff = 20 * time.Millisecond, 500 * time.Millisecond
)

// NextListTimeout returns the time limit for a page of a listing after the last attempt has run out of time. In a versioned
// bucket, a listing passes over every delete marker, which can take minutes. The limit still starts low, so that one hung
// connection doesn't cost that long.
func NextListTimeout(last time.Duration) time.Duration {
	const growth, longest = 4, 5 * time.Minute
	return min(growth*last, longest)
}

// Bucket sends requests to a Store, and retries each one until it has a definite response or its context ends.
// It is safe for concurrent use.
type Bucket struct {
	store    Store
	metrics  *Metrics
	logger   *slog.Logger
	warnings rate.Sometimes

	// probing makes ErrRejected final. Later it counts as an outage, because credentials get renewed.
	probing bool
}

// Open checks that the store honours conditional writes, and returns ErrUnsuited or ErrRejected otherwise. It
// waits for an unreachable store until ctx ends. For the log of another version it returns
// formats.ErrOtherVersion, and writes nothing.
func Open(ctx context.Context, store Store, metrics *Metrics, logger *slog.Logger) (*Bucket, error) {
	b := &Bucket{
		store:    store,
		metrics:  metrics,
		logger:   logger,
		warnings: rate.Sometimes{Interval: 10 * time.Second},
		probing:  true,
	}

	if err := b.checkVersion(ctx); err != nil {
		return nil, err
	}
	if err := b.probe(ctx); err != nil {
		return nil, fmt.Errorf("probe the store: %w", err)
	}

	b.probing = false
	return b, nil
}

// checkVersion looks at the head, or at the first object if the head is lost. It leaves damage to Head.
func (b *Bucket) checkVersion(ctx context.Context) error {
	for _, object := range []struct{ key, magic string }{{headKey, headMagic}, {logKey(1), segmentMagic}} {
		data, _, err := b.get(ctx, object.key)
		if errors.Is(err, ErrNotFound) {
			continue
		}
		if errors.Is(err, ErrRejected) {
			return fmt.Errorf("%w (without the permission to list, S3 also rejects the read of a missing object)", err)
		}
		if err != nil {
			return err
		}

		if _, err := unframe(object.key, object.magic, data); !errors.Is(err, ErrDamaged) {
			return err
		}
	}
	return nil
}

// attempt sends a request once, and returns the bytes that it moved.
type attempt func(ctx context.Context, progress func()) (int, error)

var errStalled = errors.New("no response in time")

// within returns errStalled if the attempt makes no progress for the given time.
func (a attempt) within(ctx context.Context, timeout time.Duration) (int, error) {
	ctx, cancel := context.WithTimeout(ctx, attemptTimeout)
	defer cancel()

	stall := time.AfterFunc(timeout, cancel)
	defer stall.Stop()

	moved, err := a(ctx, func() { stall.Reset(max(timeout, laterTimeout)) })
	if err != nil && ctx.Err() != nil {
		err = fmt.Errorf("%w: %w", errStalled, err)
	}
	return moved, err
}

// retry sends a request that uploads size bytes, and sends it again after a failure.
func (b *Bucket) retry(ctx context.Context, method, key string, size int, try attempt) error {
	perSecond := uploadRate
	pause := minBackoff
	timeout := firstTimeout

	for ctx.Err() == nil {
		began := time.Now()
		moved, err := try.within(ctx, timeout+time.Duration(size)*time.Second/time.Duration(perSecond))
		if errors.Is(err, errStalled) {
			perSecond = max(perSecond/2, minUploadRate)
		}

		definite := err == nil || errors.Is(err, ErrNotFound) || errors.Is(err, ErrCondition)
		b.metrics.request(method, key, moved, time.Since(began), !definite && ctx.Err() == nil)

		switch {
		case err == nil:
			return nil
		case definite, b.probing && errors.Is(err, ErrRejected):
			return fmt.Errorf("%s %s: %w", method, key, err)
		case ctx.Err() == nil:
			b.warnings.Do(func() {
				b.logger.Warn("a request to the bucket failed; retrying", "method", method, "key", key, "error", err)
			})
			loop.Sleep(ctx, pause/2+rand.N(pause/2))
		}

		pause = min(2*pause, maxBackoff)
		if method == methodList && errors.Is(err, errStalled) {
			timeout = NextListTimeout(timeout)
		}
		timeout = max(timeout, laterTimeout)
	}

	return context.Cause(ctx)
}

func (b *Bucket) get(ctx context.Context, key string) (data []byte, version string, err error) {
	err = b.retry(ctx, methodGet, key, 0, func(ctx context.Context, progress func()) (int, error) {
		data, version, err = b.store.Get(ctx, key, progress)
		return len(data), err
	})
	return data, version, err
}

// put returns ErrCondition only if the object is missing or has other bytes. A failed condition alone proves
// nothing, because an earlier attempt may have succeeded and lost its response. No two writers send the same bytes.
func (b *Bucket) put(ctx context.Context, key string, data []byte, ifVersion string) (version string, err error) {
	failed := b.retry(ctx, methodPut, key, len(data), func(ctx context.Context, _ func()) (int, error) {
		version, err = b.store.Put(ctx, key, data, ifVersion)
		return len(data), err
	})
	if !errors.Is(failed, ErrCondition) {
		return version, failed
	}

	found, version, err := b.get(ctx, key)
	if errors.Is(err, ErrNotFound) || (err == nil && !bytes.Equal(found, data)) {
		return "", failed
	}
	return version, err
}

func (b *Bucket) delete(ctx context.Context, key string) error {
	return b.retry(ctx, methodDelete, key, 0, func(ctx context.Context, _ func()) (int, error) { return 0, b.store.Delete(ctx, key) })
}

// list calls visit for each page of the objects under prefix.
func (b *Bucket) list(ctx context.Context, prefix string, visit func([]Listed) error) error {
	for page := ""; ; {
		var objects []Listed
		var next string
		err := b.retry(ctx, methodList, prefix, 0, func(ctx context.Context, _ func()) (_ int, err error) {
			objects, next, err = b.store.List(ctx, prefix, page)
			return 0, err
		})
		if err != nil {
			return err
		}

		if err := visit(objects); err != nil || next == "" {
			return err
		}
		page = next
	}
}
