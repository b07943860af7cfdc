package oracle

import (
	"maps"

	"penstock/event"
)

// conflictLevel is the feature level from which a conflict rejects its request, and a valid event may repeat an invalid one.
const conflictLevel = 2

// identity names an event in the dedup window. Only a kept conflict and a corrected event have content.
type identity struct {
	source, id string
	content    uint64
}

// first describes the event that has an identity.
type first struct {
	stamp   int64
	content uint64
	invalid bool
}

// deduplicate reports which events of a request are accepted, and remembers them. If ok is false, the request is rejected for a
// conflict. It ignores cancellations, because no workload reuses the id of a cancelled event.
func (ch *channel) deduplicate(events []Event, stamp int64, level uint64) (accepted []bool, ok bool) {
	added := map[identity]first{}
	find := func(key identity) (first, bool) {
		if f, ok := added[key]; ok {
			return f, true
		}
		f, ok := ch.seen[key]
		return f, ok && stamp-f.stamp <= ch.window
	}

	accepted = make([]bool, len(events))
	for i, ev := range events {
		if ev.ServerID {
			accepted[i] = true
			continue
		}

		key := identity{source: ev.Source, id: ev.ID}
		if ev.Reuses != "" {
			key = identity{ev.Source, ev.Reuses, ev.Content}
		}
		holder, known := find(key)
		_, kept := find(identity{key.source, key.id, ev.Content})

		switch {
		case known && holder.invalid && !ev.Poison:
			added[identity{key.source, key.id, holder.content}] = holder
		case kept, known && (level < conflictLevel || ev.FirstWins || event.SameContent(holder.content, ev.Content)):
			continue
		case known:
			return nil, false
		}

		added[key] = first{stamp: stamp, content: ev.Content, invalid: ev.Poison && level >= conflictLevel}
		accepted[i] = true
	}

	maps.Copy(ch.seen, added)
	return accepted, true
}
