package chain

import (
	"bytes"
	"context"
	"crypto/rand"
	"encoding/hex"
	"errors"
	"fmt"
	"io"
	"slices"
	"time"

	"penstock/internal/loop"
	"penstock/node/storage/backup/encryption"
	"penstock/wal/bucket"
)

const (
	// defaultPartBytes is the most that one object holds before encryption.
	defaultPartBytes = 16 << 20

	// A request's timeout is requestTimeout plus the time to transfer its bytes at slowestRate.
	requestTimeout = 15 * time.Second
	slowestRate    = 256 << 10 // bytes per second

	// A restore may have run for an hour, so its downloads try for about a minute. Other requests give up after a few
	// seconds, because their callers start again soon and lose little.
	attempts         = 4
	downloadAttempts = 11
	// The pause between two attempts doubles each time.
	attemptPause    = 250 * time.Millisecond
	maxAttemptPause = 15 * time.Second
)

// request makes a few attempts, each with a time limit for the given number of bytes.
func request(ctx context.Context, size int64, attempt func(context.Context) error) error {
	return requestUpTo(ctx, attempts, timeoutFor(size), attempt)
}

// timeouts returns the time limit of each further attempt.
type timeouts func() time.Duration

func timeoutFor(size int64) timeouts {
	return func() time.Duration { return requestTimeout + time.Duration(size/slowestRate)*time.Second }
}

func timeoutsForListing() timeouts {
	next := requestTimeout
	return func() (timeout time.Duration) {
		timeout, next = next, bucket.NextListTimeout(next)
		return timeout
	}
}

func requestUpTo(ctx context.Context, maxAttempts int, timeout timeouts, attempt func(context.Context) error) error {
	for n := 1; ; n++ {
		limited, cancel := context.WithTimeout(ctx, timeout())
		err := attempt(limited)
		cancel()

		definite := err == nil || errors.Is(err, bucket.ErrNotFound) || errors.Is(err, bucket.ErrRejected)
		if definite || n == maxAttempts {
			return err
		}
		if !loop.Sleep(ctx, min(attemptPause<<(n-1), maxAttemptPause)) {
			return err
		}
	}
}

// put stores the output of write as one upload, and returns its size. If it succeeds, all parts are in the bucket.
func put(ctx context.Context, store bucket.Store, key authKey, to encryption.Recipients, partBytes int, name uploadName, write func(io.Writer) error) (int64, error) {
	var id [8]byte
	rand.Read(id[:])
	name.id = hex.EncodeToString(id[:])
	name.recipients = to.Fingerprint()

	w := &partWriter{
		ctx:       ctx,
		store:     store,
		key:       key,
		to:        to,
		partBytes: partBytes,
		name:      name,
		previous:  unknownLink,
	}
	if err := write(w); err != nil {
		return 0, err
	}
	err := w.flush(true)
	return w.stored, err
}

// partWriter cuts a stream into parts, and encrypts each on its own.
type partWriter struct {
	ctx       context.Context
	store     bucket.Store
	key       authKey
	to        encryption.Recipients
	partBytes int
	name      uploadName

	plain    []byte // of the next part
	parts    int
	stored   int64
	previous string // the reference of the latest part
}

func (w *partWriter) Write(b []byte) (total int, err error) {
	for total < len(b) {
		if len(w.plain) == w.partBytes {
			if err := w.flush(false); err != nil {
				return total, err
			}
		}

		n := min(len(b)-total, w.partBytes-len(w.plain))
		w.plain = append(w.plain, b[total:total+n]...)
		total += n
	}
	return total, nil
}

// flush uploads the buffered bytes as the next part, encrypted if there are recipients.
func (w *partWriter) flush(last bool) error {
	// Use a new buffer each time, because a request that has timed out may still be reading the old one.
	var object bytes.Buffer
	object.Grow(len(w.plain) + len(w.plain)/1024 + 1024)
	encrypted, err := w.to.Encrypt(&object)
	if err != nil {
		return err
	}
	if _, err := encrypted.Write(w.plain); err != nil {
		return err
	}
	if err := encrypted.Close(); err != nil {
		return err
	}

	w.plain = w.plain[:0]
	w.parts++

	p := part{
		uploadName: w.name,
		number:     w.parts,
		bytes:      int64(object.Len()),
		last:       last,
		encrypted:  len(w.to) > 0,
		previous:   w.previous,
		digest:     digestOf(object.Bytes()),
	}
	p.tag = w.key.tag(p)
	w.previous = p.reference()
	w.stored += p.bytes

	return request(w.ctx, p.bytes, func(ctx context.Context) error {
		// The key is random, so the write needs no condition. It can only replace the same bytes from an earlier attempt.
		if _, err := w.store.Put(ctx, p.key(), object.Bytes(), bucket.Any); err != nil {
			return fmt.Errorf("upload to the bucket: %w", err)
		}
		return nil
	})
}

// remove deletes the last part first, so that an interrupted removal leaves an unfinished upload and not a damaged one.
func remove(ctx context.Context, store bucket.Store, u *upload) error {
	for _, p := range slices.Backward(u.parts) {
		if err := request(ctx, 0, func(ctx context.Context) error { return store.Delete(ctx, p.key()) }); err != nil {
			return fmt.Errorf("delete an old backup from the bucket: %w", err)
		}
	}
	return nil
}
