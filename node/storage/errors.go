package storage

import (
	"errors"
	"fmt"

	"penstock/cluster/datadir"
	"penstock/dlq"
	"penstock/fsm"
	"penstock/fsm/checkpoint"
	"penstock/fsm/command"
	"penstock/internal/formats"
	"penstock/internal/vfs"
)

// otherVersion lists the errors for intact files and log entries that this version cannot read.
var otherVersion = []error{formats.ErrOtherVersion, checkpoint.ErrTooNew, command.ErrUnknown}

// IsOtherVersion reports whether err is about intact data that only another version of Penstock can read.
func IsOtherVersion(err error) bool {
	for _, kind := range otherVersion {
		if errors.Is(err, kind) {
			return true
		}
	}
	var state *fsm.ErrTooNew
	return errors.As(err, &state)
}

func codedTooNew(err error) error {
	if err == nil || !IsOtherVersion(err) {
		return err
	}
	return &datadir.ExitError{Code: datadir.ExitVersion, Err: fmt.Errorf("%w; install the version that wrote it (docs/operate/runbook.md#exit-codes)", err)}
}

// OpenError wraps the error from opening a part of the node, and assigns the exit code that matches its cause.
func OpenError(part string, err error) error {
	err = fmt.Errorf("open %s: %w", part, err)
	var coded *datadir.ExitError
	switch {
	case errors.As(err, &coded):
		return err
	case IsOtherVersion(err):
		return &datadir.ExitError{Code: datadir.ExitVersion, Err: err}
	case errors.Is(err, dlq.ErrForeign): // the volume is opened before the cluster checks its identity
		return &datadir.ExitError{Code: datadir.ExitForeign, Err: err}
	case errors.Is(err, fsm.ErrDamaged), errors.Is(err, fsm.ErrNoSpace), vfs.DiskFault(err), vfs.IsNoSpace(err) && !vfs.NoDescriptor(err):
		return &datadir.ExitError{Code: datadir.ExitDisk, Err: err}
	}
	return err
}
