package fsm

import "errors"

// Row is one row of the state in a store.
type Row struct {
	Table uint8
	Key   []byte
	Value []byte // nil deletes the row
}

// ErrNoSpace means that Write found the disk full. It wrote nothing, and may be retried.
var ErrNoSpace = errors.New("no space for the checkpoint")

// Store persists the rows of the state. Package fsm/checkpoint implements it with bbolt. Its methods are
// never called concurrently, but those of a View may be. Errors from Write and Replace are fatal.
type Store interface {
	// Write atomically stores the rows and the head, and returns after the fsync. It must not retain the
	// slices. ErrNoSpace is the only error that is not fatal.
	Write(head []byte, rows []Row) error
	// Replace atomically and durably replaces the whole content. Open views keep showing the old rows.
	Replace(head []byte, rows func(yield func(Row) bool)) error
	// View opens a view of the current content.
	View() (View, error)
}

// View is a read-only view of a Store, unaffected by later writes. Any number may be open.
type View interface {
	// Head returns the head that was written last; nil when the store is empty. Valid until Close.
	Head() []byte
	// Rows calls f for each row in (table, key) order, until f fails. f must not retain the slices.
	Rows(f func(Row) error) error
	// Close may be called more than once.
	Close() error
}
