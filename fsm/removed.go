package fsm

import (
	"slices"

	"penstock/fsm/command"
	"penstock/fsm/internal/wire"
)

// RemovedNodes returns the nodes that were members and are none now, as the leader last recorded them. A node that
// joins from a snapshot knows them only from here.
func (m *Machine) RemovedNodes() []string {
	m.mu.RLock()
	defer m.mu.RUnlock()
	return slices.Clone(m.mu.removedNodes)
}

func (s *state) setRemovedNodes(c command.RemovedNodes) command.PlainResult {
	s.removedNodes = c.Names
	s.markDirty(rowKey(tableRemovedNodes, 0))
	return command.PlainResult{Status: command.OK}
}

// appendRemovedNodes encodes the table's only row. It exists while the list is not empty.
//
//	key    0
//	value  count n | { name s }
func appendRemovedNodes(dst []byte, s *state, _ rowID) ([]byte, bool) {
	if len(s.removedNodes) == 0 {
		return dst, false
	}
	return command.AppendNodeNames(dst, s.removedNodes), true
}

func readRemovedNodes(s *state, _ rowID, r *wire.Reader) { s.removedNodes = command.ReadNodeNames(r) }
