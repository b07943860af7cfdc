package node

import (
	"errors"
	"fmt"
	"io"

	"penstock/cluster/datadir"
	"penstock/dlq"
	"penstock/fsm"
	"penstock/fsm/checkpoint"
	"penstock/fsm/command"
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

// Apply maps an unknown entry to datadir.ExitTooNew, because restarting would not help. It does the same for a
// malformed frame: the checksum was valid, so some version wrote it that way.
func (s stateMachine) Apply(index, term uint64, data []byte) ([][]byte, error) {
	results, err := s.Machine.Apply(index, term, data)
	if errors.Is(err, command.ErrMalformed) {
		err = fmt.Errorf("%w: %w", command.ErrUnknown, err)
	}
	return results, codedTooNew(err)
}

// Restore implements replica.StateMachine.
func (s stateMachine) Restore(r io.Reader) error { return codedTooNew(s.Machine.Restore(r)) }

func codedTooNew(err error) error {
	if err == nil || !isTooNew(err) {
		return err
	}
	return &datadir.ExitError{Code: datadir.ExitTooNew, Err: fmt.Errorf("%w; install the version that wrote it (docs/operate/troubleshooting.md#exit-code-13-a-later-version)", err)}
}
