package explain

import (
	"cmp"
	"context"
	"fmt"
	"iter"
	"maps"
	"math"
	"slices"
	"strings"

	"penstock/client/apitype"
	"penstock/event"
	"penstock/fsm"
	"penstock/internal/limit/cores"
	"penstock/internal/spec"
)

// maxManyDeliveries bounds the result of Many, in which ids, sources and emitters multiply. One event for each id always fits.
const maxManyDeliveries = apitype.MaxLookupIDs * spec.MaxEmitters

// ErrTooManyDeliveries means that the result of Many would be too large.
var ErrTooManyDeliveries = fmt.Errorf("the events have more than %d deliveries; name an emitter, or ask for fewer ids", maxManyDeliveries)

// ManyQuery selects events of one channel by the ids that their producers gave them.
type ManyQuery struct {
	ChannelIndex uint64
	// Emitter, unless it is empty, is the only one whose deliveries are described.
	Emitter string
	IDs     []string
	// Until is as in Query.
	Until int64
}

// Many finds for each id the events that Event would, with one pass over the dedup table and at most one scan of the log. It
// describes only what the replicated state knows, so a finished delivery is just "resolved". Ids without an event are left out,
// unless the scan had to skip a part of the log. They are then listed as incomplete, without events.
//
// nextUntil is 0 unless the scan has used its time. A query for the ids that are left then goes on from there.
func (s *Service) Many(ctx context.Context, q ManyQuery) (out []apitype.EventsWithID, nextUntil int64, err error) {
	emitters := slices.DeleteFunc(s.machine.Emitters(), func(em fsm.EmitterInfo) bool {
		return em.ChannelIndex != q.ChannelIndex || (q.Emitter != "" && em.Emitter != q.Emitter)
	})

	deliveries := 0
	add := func(id string, events []found, complete bool) error {
		deliveries += len(events) * len(emitters)
		if deliveries > maxManyDeliveries {
			return ErrTooManyDeliveries
		}

		described := apitype.EventsWithID{ID: id, Incomplete: !complete}
		for _, f := range events {
			described.Events = append(described.Events, s.describeState(ctx, id, f, emitters))
		}
		out = append(out, described)
		return nil
	}

	old := map[string]bool{}
	for id, candidates := range s.candidatesInLogOrder(q) {
		if err := cores.Step(ctx); err != nil {
			return nil, 0, err
		}

		events, complete, err := s.readRemembered(wanted{ids: map[string]bool{id: true}}, candidates)
		if err != nil {
			return nil, 0, err
		}
		if len(events) == 0 {
			old[id] = true
			continue
		}
		if err := add(id, events, complete); err != nil {
			return nil, 0, err
		}
	}
	if len(old) == 0 {
		return out, 0, nil
	}

	scan, err := s.scanFor(ctx, wanted{
		ids:          old,
		hashes:       hashesOf(slices.Collect(maps.Keys(old))...),
		channelIndex: q.ChannelIndex,
		until:        cmp.Or(q.Until, math.MaxInt64),
	})
	if err != nil {
		return nil, 0, err
	}

	var ids []string
	byID := map[string][]found{}
	for _, f := range scan.events {
		if byID[f.event.ID] == nil {
			ids = append(ids, f.event.ID)
		}
		byID[f.event.ID] = append(byID[f.event.ID], f)
	}
	for _, id := range ids {
		if err := cores.Step(ctx); err != nil {
			return nil, 0, err
		}
		if err := add(id, byID[id], scan.completeFor(id)); err != nil {
			return nil, 0, err
		}
	}

	if scan.progress == timeIsUp {
		return out, scan.nextUntil(), nil
	}

	for _, id := range slices.Sorted(maps.Keys(old)) {
		if byID[id] == nil && !scan.completeFor(id) {
			out = append(out, apitype.EventsWithID{ID: id, Events: []apitype.ExplainedEvent{}, Incomplete: true})
		}
	}
	return out, 0, nil
}

// candidatesInLogOrder yields each id once, with what the dedup table has under its hash. In the order of the log, a request
// with several of the events is decompressed only once.
func (s *Service) candidatesInLogOrder(q ManyQuery) iter.Seq2[string, []fsm.Found] {
	byHash := s.machine.LookupAll(q.ChannelIndex, hashesOf(q.IDs...))
	candidates := map[string][]fsm.Found{}
	for _, id := range q.IDs {
		candidates[id] = byHash[event.IDHashOf(id)]
	}

	firstSeq := func(id string) uint64 {
		if len(candidates[id]) == 0 {
			return 0
		}
		return candidates[id][0].Seq
	}
	ids := slices.SortedFunc(maps.Keys(candidates), func(a, b string) int { return cmp.Compare(firstSeq(a), firstSeq(b)) })

	return func(yield func(string, []fsm.Found) bool) {
		for _, id := range ids {
			if !yield(id, candidates[id]) {
				return
			}
		}
	}
}

// describeState describes an event and its deliveries without looking for outcomes in the log, and without asking their owners.
func (s *Service) describeState(ctx context.Context, id string, f found, emitters []fsm.EmitterInfo) apitype.ExplainedEvent {
	e := s.identify(id, f)
	e.Source = strings.Clone(e.Source) // It would keep the event's whole request in memory.
	e.Deliveries = s.deliveriesInState(ctx, f, emitters)
	return e
}

// withoutData returns f with a copy of only the event's attributes, because an event keeps its whole request in memory.
func (f found) withoutData() found {
	f.event.Data = nil
	f.event = f.event.Clone()
	return f
}
