package bucket

import (
	"context"
	"errors"
)

// Store is a strongly consistent object store. Its methods are safe for concurrent use, and make one attempt.
// After any error other than the three below, a write may still take effect at any later time.
type Store interface {
	// Put writes an object if its current version is ifVersion, and returns the new version. With Absent, the
	// object must not exist. With Any, the write has no condition.
	Put(ctx context.Context, key string, data []byte, ifVersion string) (version string, err error)
	// Get reads an object of at most MaxObjectBytes. It calls progress whenever some bytes have arrived.
	Get(ctx context.Context, key string, progress func()) (data []byte, version string, err error)
	// Delete succeeds if the object is missing.
	Delete(ctx context.Context, key string) error
	// List returns one page of the objects under prefix, in any order. The first page is "", and so is next
	// after the last one.
	List(ctx context.Context, prefix, page string) (objects []Listed, next string, err error)
}

// Absent is the version of an object that does not exist.
const Absent = ""

// Any stands for every version of an object, and for its absence. Some stores support no other writes.
const Any = "*"

// MaxObjectBytes is more than the size of any object that this package writes.
const MaxObjectBytes = 64 << 20

// Listed describes one object.
type Listed struct {
	Key   string
	Bytes int64
}

// The errors of a Store.
var (
	ErrNotFound  = errors.New("no such object")
	ErrCondition = errors.New("the object does not have the expected version")
	// ErrRejected means that an operator must act: the bucket is missing, or the credentials are wrong.
	ErrRejected = errors.New("the store rejected the request")
)

// The errors of this package. It retries all other failed requests.
var (
	ErrFenced   = errors.New("another process has taken over the log in the bucket")
	ErrDamaged  = errors.New("the log in the bucket is damaged")
	ErrUnsuited = errors.New("this store cannot hold a log")
	ErrClosed   = errors.New("the writer is closed")
)
