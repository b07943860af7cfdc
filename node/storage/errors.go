package storage

import (
	"errors"
	"fmt"

	"penstock/cluster/datadir"
	"penstock/dlq"
	"penstock/fsm"
	"penstock/fsm/checkpoint"
	"penstock/fsm/command"
	"penstock/internal/vfs"
	"penstock/wal"
)

// tooNew lists the errors for files and log entries written by a later version.
var tooNew = []error{wal.ErrTooNew, checkpoint.ErrTooNew, dlq.ErrTooNew, datadir.ErrTooNew, command.ErrUnknown}

func isTooNew(err error) bool {
	for _, too := range tooNew {
		if errors.Is(err, too) {
			return true
		}
	}
	var state *fsm.ErrTooNew
	return errors.As(err, &state)
}

func codedTooNew(err error) error {
	if err == nil || !isTooNew(err) {
		return err
	}
	return &datadir.ExitError{Code: datadir.ExitTooNew, Err: fmt.Errorf("%w; install the version that wrote it (docs/operate/troubleshooting.md#exit-code-13-a-later-version)", err)}
}

// OpenError wraps the error from opening a part of the node, and assigns the exit code that matches its cause.
func OpenError(part string, err error) error {
	err = fmt.Errorf("open %s: %w", part, err)
	var coded *datadir.ExitError
	switch {
	case errors.As(err, &coded):
		return err
	case isTooNew(err):
		return &datadir.ExitError{Code: datadir.ExitTooNew, Err: err}
	case errors.Is(err, dlq.ErrForeign): // the volume is opened before the cluster checks its identity
		return &datadir.ExitError{Code: datadir.ExitForeign, Err: err}
	case errors.Is(err, errState), errors.Is(err, fsm.ErrNoSpace), vfs.DiskFault(err), vfs.IsNoSpace(err) && !vfs.NoDescriptor(err):
		return &datadir.ExitError{Code: datadir.ExitDisk, Err: err}
	}
	return err
}
