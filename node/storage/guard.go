package storage

import (
	"errors"
	"time"

	"penstock/fsm"
	"penstock/fsm/command"
	"penstock/node/config"
)

// ErrCannotHold refuses a restore or a recovery that would come up live although the operator expects a hold.
var ErrCannotHold = errors.New("the cluster can't come up held, because that needs feature level 2 and cluster.max_feature_level is 1; " +
	"remove that setting, or pass --no-pause to accept and deliver events as soon as the node starts; nothing was changed")

// safeguards returns the commands with which the history after a restore or a recovery begins. They keep producers' offsets
// from jumping over the lost events, and hold the cluster or end a hold that it had before.
//
// They may raise the feature level, which the node would do anyway once it leads as the only member. If the operator has pinned a
// lower level, there are none, because a node of the last release must still be able to join and apply the log.
func (s *Storage) safeguards(held bool) (encoded [][]byte) {
	if !s.maySafeguard() {
		s.log.Warn("cluster.max_feature_level leaves producers' offsets unguarded; stop the producers that commit offsets before you start the node")
		return nil
	}

	commands := fsm.GuardOffsets(s.Machine.Calendar().CurrentStamp(time.Now()))
	for _, c := range append(commands, command.Hold{Held: held}) {
		encoded = append(encoded, command.Encode(c))
	}
	return encoded
}

// safeguardLevel is the feature level that the safeguards need.
const safeguardLevel = max(fsm.OffsetGuardLevel, fsm.HoldLevel)

func (s *Storage) maySafeguard() bool {
	return pinAllowsSafeguards(s.cfg) || s.Machine.Feature() >= safeguardLevel
}

func pinAllowsSafeguards(cfg config.Config) bool {
	pin := uint64(cfg.Cluster.MaxFeatureLevel)
	return pin == 0 || pin >= safeguardLevel
}

// safeguardsRaiseLevel reports whether the safeguards end the chance to go back to the last release.
func (s *Storage) safeguardsRaiseLevel() bool {
	return s.maySafeguard() && s.Machine.Feature() < safeguardLevel
}
