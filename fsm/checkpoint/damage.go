package checkpoint

import (
	"errors"
	"fmt"
	"runtime/debug"

	bolt "go.etcd.io/bbolt"

	"penstock/fsm"
	"penstock/internal/boltcheck"
	"penstock/internal/vfs"
)

// errPanic marks damage that made bbolt panic.
var errPanic = errors.New("bbolt panicked")

// verify checks the file first, because a damaged one can make bbolt panic in its own goroutine.
func verify(fsys vfs.FS, path string) error {
	err := boltcheck.File(fsys, path)
	if errors.Is(err, boltcheck.ErrDamaged) {
		return fmt.Errorf("%w: %w", fsm.ErrDamaged, err)
	}
	return err
}

// catch turns a bbolt panic, from damage after verify, into fsm.ErrDamaged.
func catch(path string, err *error) {
	if p := recover(); p != nil {
		*err = panicked(path, p)
	}
}

// update is like bolt.DB.Update, but returns fsm.ErrDamaged if bbolt panics or can't read a page. A flipped bit in a row's key is
// enough for that, because bbolt finds a page in its parent by the page's first key. bolt.DB.Update would scan the file after
// the panic, in a goroutine of its own, where a second panic ends the process.
func update(path string, db *bolt.DB, change func(*bolt.Tx) error) (err error) {
	tx, err := db.Begin(true)
	if err != nil {
		return err
	}

	// This does nothing after a commit. If it panics too, the file stays locked, so that panic must end the process.
	defer func() { _ = tx.Rollback() }()
	defer catch(path, &err)
	defer debug.SetPanicOnFault(debug.SetPanicOnFault(true))

	if err := change(tx); err != nil {
		return err
	}
	return tx.Commit()
}

func panicked(path string, p any) error {
	return fmt.Errorf("%w: %s: %w: %v", fsm.ErrDamaged, path, errPanic, p)
}
