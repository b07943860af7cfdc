package ingest

import (
	"context"

	"penstock/event"
	"penstock/fsm"
	"penstock/internal/limit/cores"
	"penstock/node/ingest/intake"
	"penstock/node/storage/retention"
)

// EncodeRecords checks the records of a source, and appends them to the start of its command. Invalid records and
// conflicts become poison. An error means that the channel or the node has no capacity at the moment.
func (s *Service) EncodeRecords(ctx context.Context, cmd []byte, ch fsm.ChannelInfo, records []event.Event, conflicts *Conflicts) ([]byte, error) {
	// Check the capacity first, because a waiting source calls this repeatedly.
	bytes := bytesOf(records)
	if err := s.checkCapacity(ch, retention.Demand{Bytes: bytes}, limitBacklog); err != nil {
		return nil, err
	}

	ctx = cores.Begin(ctx, s.deps.Cores, "sources of "+ch.Name)
	defer cores.Leave(ctx)
	if err := spend(ctx, bytes); err != nil {
		return nil, err
	}

	checked, poison, err := s.check(ctx, ch, records, intake.KeepInvalid)
	if err != nil {
		return nil, err
	}
	return s.encode(cmd, ch, nil, conflicts.prepare(s.deps.Machine, ch, records, checked, poison))
}
