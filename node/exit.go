package node

import (
	"errors"
	"fmt"
	"log/slog"
	"os"
	"syscall"

	"penstock/cluster/datadir"
	"penstock/cluster/peer"
	"penstock/internal/logbuffer"
	"penstock/node/storage"
)

// ExitCode returns the process exit code for err.
func ExitCode(err error) int {
	if err == nil {
		return 0
	}
	var e *datadir.ExitError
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

// startError wraps a part's error and assigns the matching exit code.
func startError(part string, err error) error {
	var port *peer.ListenError
	if errors.As(err, &port) {
		return listenError("node."+port.Port, port.Addr, port.Err)
	}
	return storage.OpenError(part, err)
}

// ExitProcess returns the default of Options.Fatal, which logs the error and ends the process. buffer is the queue
// that log writes to, or nil.
func ExitProcess(log *slog.Logger, buffer *logbuffer.Writer) func(code int, err error) {
	return func(code int, err error) {
		log.Error("exiting after a fatal error", "error", err, "exit_code", code)
		if buffer != nil {
			buffer.Flush()
		}
		os.Exit(code)
	}
}
