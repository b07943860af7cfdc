package storage

import (
	"time"

	"penstock/fsm"
	"penstock/fsm/command"
)

// offsetGuard returns the commands that keep producers' offsets from jumping over the events that a restore or a recovery loses.
//
// They may raise the feature level, which the node would do anyway once it leads as the only member. If the operator has pinned a
// lower level, there are none, because a node of the last release must still be able to join and apply the log.
func (s *Storage) offsetGuard() (encoded [][]byte) {
	if !s.mayGuardOffsets() {
		s.log.Warn("cluster.max_feature_level leaves producers' offsets unguarded; stop the producers that commit offsets before you start the node")
		return nil
	}

	for _, c := range fsm.GuardOffsets(s.Machine.Calendar().CurrentStamp(time.Now())) {
		encoded = append(encoded, command.Encode(c))
	}
	return encoded
}

func (s *Storage) mayGuardOffsets() bool {
	pin := uint64(s.cfg.Cluster.MaxFeatureLevel)
	return pin == 0 || max(pin, s.Machine.Feature()) >= fsm.OffsetGuardLevel
}

// guardRaisesLevel reports whether offsetGuard ends the chance to go back to the last release.
func (s *Storage) guardRaisesLevel() bool {
	return s.mayGuardOffsets() && s.Machine.Feature() < fsm.OffsetGuardLevel
}
