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

	// A request may take requestTime, and the time for its bytes at slowestRate.
	requestTime  = 15 * time.Second
	slowestRate  = 256 << 10 // bytes per second
	attempts     = 4
	attemptPause = 250 * time.Millisecond // doubles with each attempt
)

// request makes a few attempts, each with a time limit for the given number of bytes.
func request(ctx context.Context, size int64, attempt func(context.Context) error) error {
	for n := 1; ; n++ {
		limited, cancel := context.WithTimeout(ctx, requestTime+time.Duration(size/slowestRate)*time.Second)
		err := attempt(limited)
		cancel()
		definite := err == nil || errors.Is(err, bucket.ErrNotFound) || errors.Is(err, bucket.ErrRejected)
		if definite || n == attempts || !loop.Sleep(ctx, attemptPause<<(n-1)) {
			return err
		}
	}
}

// put stores what write writes as one upload, and returns its size. Without an error, all parts are in the bucket.
func put(ctx context.Context, store bucket.Store, to encryption.Recipients, partBytes int, name uploadName, write func(io.Writer) error) (int64, error) {
	var id [8]byte
	rand.Read(id[:])
	name.id = hex.EncodeToString(id[:])
	w := &partWriter{ctx: ctx, store: store, to: to, partBytes: partBytes, name: name}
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
	to        encryption.Recipients
	partBytes int
	name      uploadName

	plain  []byte // of the next part
	parts  int
	stored int64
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

func (w *partWriter) flush(last bool) error {
	var object bytes.Buffer // a new one each time, because a request that has timed out may still read it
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
	p := part{uploadName: w.name, number: w.parts, bytes: int64(object.Len()), last: last, encrypted: len(w.to) > 0}
	w.stored += p.bytes
	return request(w.ctx, p.bytes, func(ctx context.Context) error {
		_, err := w.store.Put(ctx, p.key(), object.Bytes(), bucket.Absent)
		// The key is random, so only an earlier attempt can have written it. But a store may also just reject the condition.
		if err == nil || errors.Is(err, bucket.ErrCondition) && isListed(ctx, w.store, p) {
			return nil
		}
		return fmt.Errorf("upload to the bucket: %w", err)
	})
}

// isListed reports whether the bucket is known to have a part. It lists, because a node needs no right to read objects.
func isListed(ctx context.Context, store bucket.Store, p part) bool {
	objects, _, err := store.List(ctx, p.key(), "")
	return err == nil && slices.ContainsFunc(objects, func(o bucket.Listed) bool { return o.Key == p.key() && o.Bytes == p.bytes })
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
