package checkpoint

import (
	"errors"
	"fmt"

	"penstock/internal/boltcheck"
	"penstock/internal/vfs"
)

// ErrDamaged reports a corrupt checkpoint file. The state can be rebuilt without it.
var ErrDamaged = errors.New("checkpoint is damaged")

// errPanic marks damage that made bbolt panic.
var errPanic = errors.New("bbolt panicked")

// verify checks the file first, because a damaged one can make bbolt panic in its own goroutine.
func verify(fsys vfs.FS, path string) error {
	err := boltcheck.File(fsys, path)
	if errors.Is(err, boltcheck.ErrDamaged) {
		return fmt.Errorf("%w: %w", ErrDamaged, err)
	}
	return err
}

// catch turns a bbolt panic, from damage after verify, into ErrDamaged. Defer it around reads only.
func catch(path string, err *error) {
	if p := recover(); p != nil {
		*err = panicked(path, p)
	}
}

func panicked(path string, p any) error {
	return fmt.Errorf("%w: %s: %w: %v", ErrDamaged, path, errPanic, p)
}
