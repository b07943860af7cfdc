package fsm

import (
	"errors"
	"iter"
)

// Row is one row of the state in a store.
type Row struct {
	Table uint8
	Key   []byte
	Value []byte // nil deletes the row
}

// ErrNoSpace means that Write or Rewrite found the disk full. It changed nothing, and may be retried.
var ErrNoSpace = errors.New("no space for the checkpoint")

// ErrDamaged means that the store can't be read, or that its rows don't match their hash. The state can be rebuilt without it.
var ErrDamaged = errors.New("the checkpoint is damaged")

// Store persists the rows of the state. Package fsm/checkpoint implements it with bbolt. Its methods are
// never called concurrently, but those of a View may be. Errors from writing are fatal, except where noted.
type Store interface {
	// Write atomically stores the rows and the head, and returns after the fsync. It must not retain the
	// slices. ErrNoSpace and ErrDamaged are the only errors that are not fatal.
	Write(head []byte, rows []Row) error
	// Replace atomically and durably replaces the whole content. Open views keep showing the old rows.
	Replace(head []byte, rows func(yield func(Row) bool)) error
	// Rewrite replaces the whole content as Replace does, but may give up with ErrNoSpace as Write does. After it has
	// stored rows, it calls finish for the head and for further rows, which overwrite or delete earlier ones.
	Rewrite(rows iter.Seq[Row], finish func() (head []byte, rows []Row, err error)) error
	// View opens a view of the current content.
	View() (View, error)
}

// View is a read-only view of a Store, unaffected by later writes. Any number may be open.
type View interface {
	// Head returns the head that was written last; nil when the store is empty. Valid until Close.
	Head() []byte
	// Rows calls f for each row in (table, key) order, until f fails. f must not retain the slices.
	// It returns an error if the rows can't be read.
	Rows(f func(Row) error) error
	// Close may be called more than once.
	Close() error
}
