package deadletter

import (
	"context"

	"penstock/emit/replay"
	"penstock/fsm"
	"penstock/node/storage/logread"
)

// BatchOf returns the dead letters that a replay must send together with d, including d, in ascending order. The
// result may be empty if d has been resolved.
func BatchOf(ctx context.Context, m *fsm.Machine, r *logread.Reader, d *fsm.FailedDelivery) ([]replay.OpenLetter, error) {
	source := replaySource{info: fsm.EmitterInfo{EmitterRef: d.EmitterRef}, machine: m, reader: r}
	l, err := source.letterOf(d)
	if err != nil || !l.Shared {
		return []replay.OpenLetter{l}, err
	}
	return source.Siblings(ctx, l)
}
