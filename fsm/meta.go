package fsm

import (
	"penstock/event"
	"penstock/fsm/command"
	"penstock/fsm/internal/wire"
)

const (
	rowClock   = string(rune(tableMeta)) + "clock"
	rowCluster = string(rune(tableMeta)) + "cluster"
	rowCreated = string(rune(tableMeta)) + "created"
	rowFeature = string(rune(tableMeta)) + "feature"
	rowGuard   = string(rune(tableMeta)) + "guard"
	rowHold    = string(rune(tableMeta)) + "hold"
	rowUpgrade = string(rune(tableMeta)) + "upgrade"
)

var metaRows = []string{rowClock, rowCluster, rowCreated, rowFeature, rowGuard, rowHold, rowUpgrade}

// cluster holds the values from ClusterInit.
type cluster struct {
	set  bool
	id   [16]byte
	key  event.HashKey
	name string
}

func (s *state) initCluster(c command.ClusterInit) command.PlainResult {
	switch {
	case s.cluster.set && s.cluster.id != c.ClusterID: // a recovery
		s.fork(c.ClusterID)
	case !s.cluster.set:
		s.cluster = cluster{set: true, id: c.ClusterID, key: c.Key, name: c.Name}
		s.markDirty(rowCluster)

		// No node proposes events before this command, but the index must follow from the rows after any log.
		s.indexLetterIDs()
	}
	return command.PlainResult{Status: command.OK}
}

// appendMeta encodes the values that exist once, each under its own key.
//
//	"clock"    stamp z, horizon n, number of applied entries n
//	"cluster"  set b, id [16], key [32], name s
//	"created"  last creation index n
//	"feature"  level n
//	"guard"    the stamp until which unknown offsets are guarded z; only after an OffsetGuard
//	"hold"     the stamp of the last entry before the hold z; only while the cluster is held
//	"upgrade"  index n; only if events were accepted before level 2
func appendMeta(dst []byte, s *state, id rowID) ([]byte, bool) {
	switch id.row {
	case rowClock:
		return wire.AppendUint(wire.AppendUint(wire.AppendInt(dst, s.stamp), s.horizon), s.terms.next), true
	case rowCreated:
		return wire.AppendUint(dst, s.created), true
	case rowFeature:
		return wire.AppendUint(dst, s.feature), true
	case rowGuard:
		return wire.AppendInt(dst, s.newOffsetsGuardedUntil), s.newOffsetsGuardedUntil != 0
	case rowHold:
		return wire.AppendInt(dst, s.heldSince), s.held()
	case rowUpgrade:
		return wire.AppendUint(dst, s.upgradeIndex), s.upgradeIndex != 0
	}

	dst = append(wire.AppendBool(dst, s.cluster.set), s.cluster.id[:]...)
	return wire.AppendString(append(dst, s.cluster.key[:]...), s.cluster.name), true
}

func readMeta(s *state, id rowID, r *wire.Reader) {
	switch id.row {
	case rowClock:
		s.stamp = r.Int()
		s.horizon = r.Uint()
		s.terms.next = r.Uint()
	case rowCreated:
		s.created = r.Uint()
	case rowFeature:
		s.feature = r.Uint()
	case rowGuard:
		s.newOffsetsGuardedUntil = r.Int()
		if s.newOffsetsGuardedUntil == 0 {
			r.Fail("a guard until stamp 0")
		}
	case rowHold:
		s.heldSince = r.Int()
		if s.heldSince == 0 {
			r.Fail("a hold since stamp 0")
		}
	case rowUpgrade:
		s.upgradeIndex = r.Uint()
		if s.upgradeIndex == 0 {
			r.Fail("an upgrade at index 0")
		}
	case rowCluster:
		s.cluster.set = r.Bool()
		copy(s.cluster.id[:], r.Raw(len(s.cluster.id)))
		copy(s.cluster.key[:], r.Raw(len(s.cluster.key)))
		s.cluster.name = r.String(1024)
	default:
		r.Fail("no such row")
	}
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

// IDKey returns the key for the derived ids of a channel. A cluster that has a channel is initialized.
func (m *Machine) IDKey(channelIndex uint64) event.IDKey {
	key, _ := m.HashKey()
	return key.IDKey(channelIndex)
}
