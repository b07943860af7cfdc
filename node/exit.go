package node

import (
	"errors"
	"fmt"
	"syscall"
)

// The server's exit codes other than 0 and 1. They are part of the public interface.
const (
	ExitDiskFault   = 10
	ExitForeign     = 11 // a foreign, wiped or restored data directory
	ExitInUse       = 12
	ExitTooNew      = 13
	ExitDrainFailed = 14
	ExitRemoved     = 15 // the node was removed from the cluster, and has drained
	ExitFenced      = 16 // another process has taken over the log in the bucket
)

// ExitError is an error with a specific process exit code.
type ExitError struct {
	Code int
	Err  error
}

func (e *ExitError) Error() string { return e.Err.Error() }
func (e *ExitError) Unwrap() error { return e.Err }

func exitWith(code int, operation string, err error) error {
	return &ExitError{Code: code, Err: fmt.Errorf("%s: %w", operation, err)}
}

// ExitCode returns the process exit code for err.
func ExitCode(err error) int {
	if err == nil {
		return 0
	}
	var e *ExitError
	if errors.As(err, &e) {
		return e.Code
	}
	return 1
}

// InUseError reports that another process is listening on one of this node's addresses.
type InUseError struct {
	Key  string // the setting, such as node.raft
	Addr string
}

func (e *InUseError) Error() string { return e.Key + ": " + e.Addr + " is in use by another process" }

// listenError adds the name of the setting to an error from listening on addr.
func listenError(key, addr string, err error) error {
	if errors.Is(err, syscall.EADDRINUSE) {
		return &InUseError{Key: key, Addr: addr}
	}
	return fmt.Errorf("%s: %w", key, err)
}
