// Package replay applies a recorded log to a fresh state machine, without a bucket, a snapshot or a restart.
// No other package of the harness may import the state machine.
package replay

import (
	"errors"
	"fmt"

	"penstock/fsm"
	"penstock/fsm/checkpoint"
	"penstock/jepsen/oracle"
)

// Objects returns the log in the objects, and the state hash at each index. It creates a checkpoint file at path.
func Objects(objects []oracle.Object, path string) (_ *oracle.Log, hashes map[uint64]string, err error) {
	store, err := checkpoint.Open(path, checkpoint.Config{Fatal: func(error) {}}) // Apply returns the error too
	if err != nil {
		return nil, nil, fmt.Errorf("replay the log: %w", err)
	}
	defer func() { err = errors.Join(err, store.Close()) }()

	machine, err := fsm.Open(store, fsm.Config{})
	if err != nil {
		return nil, nil, fmt.Errorf("replay the log: %w", err)
	}

	hashes = map[uint64]string{}
	log := oracle.ReadObjects(objects, func(index, term uint64, data []byte) error {
		if _, err := machine.Apply(index, term, data); err != nil {
			return err
		}
		_, hashes[index], _ = machine.StateHash()
		return nil
	})
	return log, hashes, nil
}
