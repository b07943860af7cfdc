package fsm

import (
	"fmt"

	"penstock/event"
	"penstock/fsm/command"
	"penstock/fsm/internal/wire"
)

const (
	rowClock   = string(rune(tableMeta)) + "clock"
	rowCluster = string(rune(tableMeta)) + "cluster"
	rowCreated = string(rune(tableMeta)) + "created"
	rowFeature = string(rune(tableMeta)) + "feature"

	rowDedupBound = string(rune(tableBounds)) + "dedup"
)

var metaRows = []string{rowClock, rowCluster, rowCreated, rowFeature}

// cluster holds the values from ClusterInit.
type cluster struct {
	set  bool
	id   [16]byte
	key  event.HashKey
	name string
}

func (s *state) initCluster(c command.ClusterInit) command.PlainResult {
	switch {
	case s.cluster.set && s.cluster.id != c.ClusterID && s.feature >= levelRecoveryForks:
		s.fork(c.ClusterID)
	case s.cluster.set && s.cluster.id != c.ClusterID:
		return command.PlainResult{Status: command.AlreadyInitialized, Message: "the cluster has another id"}
	case !s.cluster.set:
		s.cluster = cluster{set: true, id: c.ClusterID, key: c.Key, name: c.Name}
		s.mark(rowCluster)
	}
	return command.PlainResult{Status: command.OK}
}

func (s *state) appendMeta(dst []byte, row string) []byte {
	switch row {
	case rowClock:
		return wire.AppendUint(wire.AppendUint(wire.AppendInt(dst, s.stamp), s.horizon), s.terms.next)
	case rowCreated:
		return wire.AppendUint(dst, s.created)
	case rowFeature:
		return wire.AppendUint(dst, s.feature)
	}
	dst = append(wire.AppendBool(dst, s.cluster.set), s.cluster.id[:]...)
	return wire.AppendString(append(dst, s.cluster.key[:]...), s.cluster.name)
}

func (s *state) readMeta(row string, r *wire.Reader) error {
	switch row {
	case rowClock:
		s.stamp, s.horizon, s.terms.next = r.Int(), r.Uint(), r.Uint()
	case rowCreated:
		s.created = r.Uint()
	case rowFeature:
		s.feature = r.Uint()
	case rowCluster:
		s.cluster.set = r.Bool()
		copy(s.cluster.id[:], r.Raw(len(s.cluster.id)))
		copy(s.cluster.key[:], r.Raw(len(s.cluster.key)))
		s.cluster.name = r.String(1024)
	default:
		return fmt.Errorf("no such row")
	}
	return nil
}

// ClusterName returns the name given by ClusterInit.
func (m *Machine) ClusterName() string {
	m.mu.RLock()
	defer m.mu.RUnlock()
	return m.mu.cluster.name
}

// HashKey returns the cluster's key of dedup hashes; false before ClusterInit was applied.
func (m *Machine) HashKey() (event.HashKey, bool) {
	m.mu.RLock()
	defer m.mu.RUnlock()
	return m.mu.cluster.key, m.mu.cluster.set
}
