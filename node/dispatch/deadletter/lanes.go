package deadletter

import (
	"context"
	"encoding/binary"
	"encoding/hex"
	"slices"

	"penstock/emit"
	"penstock/fsm"
	"penstock/internal/spec"
)

// maxLanes bounds the size of a response. A batch with more order keys is described like one that can't be read.
const maxLanes = 1024

// lanesOf returns apitype.ActionStatus.Lanes for each id. An owner keeps a key's order only within one request, so a client
// with more ids needs these to know which of them a failure stops.
func (s *Service) lanesOf(ctx context.Context, ids []string) map[string][]string {
	lanes := map[string][]string{}
	for _, id := range ids {
		if _, known := lanes[id]; known {
			continue
		}

		// Only dead letters need lanes, because a stuck batch is sent in its emitter's own order.
		found := s.deps.Machine.FindLetter(id)
		ch, _ := s.deps.Machine.ChannelByIndex(found.Letter.ChannelIndex)
		ordered := ch.Spec.Order == spec.OrderKey || ch.Spec.Order == spec.OrderTotal
		if !found.Open || !ordered {
			lanes[id] = []string{}
			continue
		}

		batch, labels := s.lanesOfBatch(ctx, &found.Letter, ch.Spec.Order)
		lanes[id] = labels
		for _, sibling := range batch {
			lanes[sibling] = labels
		}
	}
	return lanes
}

// lanesOfBatch returns the ids that are replayed with d, and labels for their order keys. labels is nil if they are unknown.
func (s *Service) lanesOfBatch(ctx context.Context, d *fsm.FailedDelivery, order spec.Order) (ids, labels []string) {
	letters, err := BatchOf(ctx, s.deps.Machine, s.deps.Reader, d)
	if err != nil {
		return nil, nil
	}
	for _, l := range letters {
		ids = append(ids, l.ID)
	}

	source := replaySource{info: fsm.EmitterInfo{EmitterRef: d.EmitterRef}, machine: s.deps.Machine, reader: s.deps.Reader}
	deliveries, err := source.Load(ctx, letters)
	keys := emit.LaneKeys(order, deliveries)
	if err != nil || len(keys) > maxLanes {
		return ids, nil
	}

	// The labels are keyed, because an operator may not read order keys, and could test a guess against a plain hash.
	secret := s.deps.Machine.IDKey(d.ChannelIndex)
	emitter := binary.LittleEndian.AppendUint64(nil, d.EmitterIndex)
	labels = []string{}
	for _, key := range keys {
		sum := secret.Sum("replay lane", emitter, binary.LittleEndian.AppendUint64(nil, key))
		labels = append(labels, hex.EncodeToString(sum[:8]))
	}
	return ids, labels
}

// leftOver returns the ids that were not sent, except those that may have been held back in order not to overtake a letter that
// is still open. lanes is from lanesOf.
func leftOver(statuses []emit.ReplayStatus, lanes map[string][]string) (ids []string) {
	var open []string
	for _, status := range statuses {
		switch status.State {
		case emit.ReplayNotSent:
			ids = append(ids, status.ID)
		case emit.ReplayFailed, emit.ReplayUnknown, emit.ReplayInProgress:
			open = append(open, status.ID)
		}
	}

	// A batch that is held back stays open too, and blocks its other keys in turn.
	for i := 0; i < len(open); i++ {
		ids = slices.DeleteFunc(ids, func(id string) bool {
			held := mayShareLane(lanes[open[i]], lanes[id])
			if held {
				open = append(open, id)
			}
			return held
		})
	}
	return ids
}

// mayShareLane compares the lanes of two ids. nil stands for any lane.
func mayShareLane(a, b []string) bool {
	if a == nil || b == nil {
		return (a == nil || len(a) > 0) && (b == nil || len(b) > 0)
	}
	return slices.ContainsFunc(a, func(lane string) bool { return slices.Contains(b, lane) })
}
