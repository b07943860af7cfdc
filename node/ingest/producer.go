package ingest

import (
	"context"

	"penstock/event"
	"penstock/fsm"
	"penstock/fsm/command"
	"penstock/internal/spec"
	"penstock/node/ingest/intake"
)

// Accept commits all events of a producer's request, or none. It returns nil only after an fsync on a majority (P1).
// ch is the channel for which the caller has parsed the events, and offset may be nil. A request that would change
// nothing is not proposed, and gets the applied index.
//
// Duplicates and conflicts are dropped, and the receipt reports them. A request that has nothing but conflicts fails with
// ReusedID, unless it has an offset or the channel has id_from.
func (r *Request) Accept(ctx context.Context, ch fsm.ChannelInfo, offset *event.Offset, events []event.Event) (Receipt, error) {
	var receipt Receipt
	_, err := r.admit(ctx, ch.Name, offset, events, 0)
	if err == nil {
		receipt, err = r.service.accept(ctx, ch, offset, events)
	}
	r.service.events.count(len(events), &receipt.RequestResult, err)
	return receipt, err
}

// accept commits admitted events under the latest spec.
func (s *Service) accept(ctx context.Context, ch fsm.ChannelInfo, offset *event.Offset, events []event.Event) (Receipt, error) {
	if len(events) == 0 {
		if same, err := s.sameOffset(ctx, ch.Name, offset); same || err != nil {
			index, _ := s.deps.Machine.Applied()
			return Receipt{RequestResult: command.RequestResult{Index: index}}, err
		}
	}

	latest := func() (fsm.ChannelInfo, error) {
		now, err := s.latestChannel(ctx, ch.Name)
		if err == nil && !parsesAlike(&ch.Spec, &now.Spec) {
			return now, errStaleSpec
		}
		return now, err
	}
	return untilCurrent(ch, latest, func(ch fsm.ChannelInfo) (Receipt, error) {
		receipt, err := s.commit(ctx, ch, offset, events, intake.FollowSpec)
		if err != nil {
			return Receipt{}, err
		}

		// An error would hide that the offset has moved. With id_from, the channel has declared that events with
		// the same id are the same, whatever else they contain.
		toleratesConflicts := offset != nil || len(ch.Spec.IDFrom) > 0
		if !toleratesConflicts && receipt.onlyConflicts() {
			return Receipt{}, reusedID(receipt)
		}
		return receipt, nil
	})
}

// reusedID describes a request in which every event is a conflict.
func reusedID(r Receipt) error {
	id, stored := r.Events[0].ID, r.Dups[0].Of
	return reject(ReusedID, "no event of this request was stored, because each has the id of an earlier event "+
		"that has different content or was cancelled. The first event with the id %.256q is stored at %d.%d. Give each new event an id or Idempotency-Key of its own",
		id, stored.Index, stored.Ordinal)
}

// parsesAlike reports whether events that were parsed for one spec suit the next. The parser has already split the body,
// decided whether the ids come from Idempotency-Key, and set the type that type_from replaces.
func parsesAlike(was, now *spec.Channel) bool {
	sameIDRule := (len(was.IDFrom) > 0) == (len(now.IDFrom) > 0)
	sameType := now.TypeFrom == "" || was.Type == now.Type
	return was.Split == now.Split && sameIDRule && sameType
}

// sameOffset reports whether committing o, which may be nil, would change nothing. Offsets never decrease.
func (s *Service) sameOffset(ctx context.Context, channel string, o *event.Offset) (bool, error) {
	if o == nil {
		return true, nil
	}

	reached := func() bool {
		have, ok := s.deps.Machine.Offset(channel, o.Source, o.Partition)
		return ok && have.Merge(o.SourceOffset) == have
	}
	if !reached() {
		return false, nil
	}

	// Catch up and check again, because the channel may have been deleted.
	if _, err := s.latestChannel(ctx, channel); err != nil {
		return false, err
	}
	return reached(), nil
}

func (s *Service) latestChannel(ctx context.Context, name string) (fsm.ChannelInfo, error) {
	if err := s.catchUp(ctx); err != nil {
		return fsm.ChannelInfo{}, err
	}
	ch, ok := s.deps.Machine.Channel(name)
	if !ok {
		return ch, reject(NoChannel, "there is no channel %.128q", name)
	}
	return ch, nil
}
