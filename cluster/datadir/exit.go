package datadir

import (
	"errors"
	"fmt"

	"penstock/internal/vfs"
)

// A server's exit codes are part of the public interface (docs/internals/design/interfaces.md#public-interface).
const (
	ExitFailed      = 1
	ExitDamage      = 3 // of the log, with no other copy to repair it from
	ExitDisk        = 10
	ExitForeign     = 11 // a foreign, wiped or restored data directory
	ExitInUse       = 12
	ExitVersion     = 13 // the data is of a later version, or of a build before the first release
	ExitDrainFailed = 14
	ExitRemoved     = 15 // the node was removed from the cluster, and has drained
	ExitFenced      = 16 // another process has taken over the log in the bucket
	ExitLateDamage  = 17 // of an entry that no peer has sent in time; the next start repairs or cuts the log
)

// ExitError is an error that ends the process with a code of its own.
type ExitError struct {
	Code int
	Err  error
}

func (e *ExitError) Error() string { return e.Err.Error() }
func (e *ExitError) Unwrap() error { return e.Err }

// ExitCode is the exit code the process ends with.
func (e *ExitError) ExitCode() int { return e.Code }

var (
	// ErrWiped means that another node knows this node id with a newer incarnation or another directory.
	ErrWiped = errors.New("the data directory was wiped or restored from a copy")

	// ErrForeign means that the directory belongs to another node or another cluster.
	ErrForeign = errors.New("the data directory belongs to another node or cluster")

	// ErrInUse means that another process holds the directory.
	ErrInUse = errors.New("the data directory is in use by another process")

	// ErrDamaged means that a required file is missing or corrupt.
	ErrDamaged = errors.New("the data directory is damaged")
)

// Wiped is an ErrWiped with its reason.
func Wiped(format string, args ...any) error {
	return Exit(ExitForeign, ErrWiped, format, args...)
}

// Foreign is an ErrForeign with its reason.
func Foreign(format string, args ...any) error {
	return Exit(ExitForeign, ErrForeign, format, args...)
}

// Damaged is an ErrDamaged of a file other than the log, with its reason.
func Damaged(format string, args ...any) error {
	return Exit(ExitDisk, ErrDamaged, format, args...)
}

// LogDamaged is an ErrDamaged of the log, with its reason.
func LogDamaged(format string, args ...any) error {
	return Exit(ExitDamage, ErrDamaged, format, args...)
}

// OnlyCopy reports log damage that no other node can repair, with advice for the operator.
func OnlyCopy(what string) error {
	return LogDamaged("%s: a cluster of one has no other copy; keep the remaining data with `penstock cluster recover`, or restore a backup; %s",
		what, OlderCopy)
}

// OlderCopy points to the steps for an older copy of a disk. Messages that suggest a backup include it, because an operator
// may reach for a volume snapshot instead.
const OlderCopy = "to go back to an older copy of the disk, see docs/operate/recover.md#go-back-to-a-copy-of-a-disk"

// KeepName tells the operator how a node with a lost directory can avoid a new node id.
const KeepName = "if all nodes require TLS, an empty directory can rejoin under the same name (docs/operate/runbook.md#a-lost-disk)"

// WithRemedy adds advice for the operator to an error about a damaged vote store or peer store.
func WithRemedy(err error) error {
	if !errors.Is(err, ErrDamaged) {
		return err
	}
	return fmt.Errorf("%w; bring the node back under a new id, or, if it is the only voter, keep the remaining data with `penstock cluster recover`; %s", err, KeepName)
}

// Exit returns an error that wraps kind and ends the process with the given exit code.
func Exit(code int, kind error, format string, args ...any) error {
	return &ExitError{Code: code, Err: fmt.Errorf("%w: %s", kind, fmt.Sprintf(format, args...))}
}

// ExitCodeOf returns the exit code of err, ExitDisk for an I/O fault without a code, and def otherwise.
func ExitCodeOf(err error, def int) int {
	var coded interface{ ExitCode() int }
	switch {
	case errors.As(err, &coded):
		return coded.ExitCode()
	case vfs.DiskFault(err):
		return ExitDisk
	}
	return def
}

// ExitDuring wraps the error of an operation, so that it ends the process with code.
func ExitDuring(code int, operation string, err error) error {
	return &ExitError{Code: code, Err: fmt.Errorf("%s: %w", operation, err)}
}
