package deadletter

import (
	"context"
	"errors"
	"fmt"
	"io"
	"slices"

	"penstock/fsm"
	"penstock/node/storage/logread"
)

// ExportMatches writes a record for each selected event from its owner's volume, and returns their number. It leaves out those
// that were resolved meanwhile. It fails if the owner lacks the record of an open one, as just after a move. channel is that of
// all the matches, or "" if they are from several.
func (s *Service) ExportMatches(ctx context.Context, w io.Writer, owner, channel string, matches []Match) (n int, err error) {
	if owner == "" {
		return 0, errors.New("an emitter with dead letters has no owner at the moment")
	}

	// A parked batch has a record for each event, so a request is limited by events.
	var events []fsm.FailedDelivery
	var cursor logread.Cursor
	for i := range matches {
		if i > 0 && matches[i].ChannelIndex != matches[i-1].ChannelIndex {
			cursor = logread.Cursor{}
		}
		more, err := s.selectedIn(ctx, &matches[i], &cursor)
		if err != nil {
			return n, err
		}

		if matches[i].State == fsm.StateParked && !s.deps.Machine.RecordsParked() {
			if err := s.exportFromLog(w, more); err != nil {
				return n, err
			}
			n += len(more)
		} else {
			events = append(events, more...)
		}

		if len(events) < recordsPerRequest && i < len(matches)-1 {
			continue
		}
		written, err := s.exportEvents(ctx, w, owner, channel, events)
		n += written
		if err != nil {
			return n, err
		}
		events = events[:0]
	}
	return n, nil
}

// selectedIn describes each selected event of a match like a dead letter.
func (s *Service) selectedIn(ctx context.Context, m *Match, cursor *logread.Cursor) ([]fsm.FailedDelivery, error) {
	events, err := s.eventsOf(ctx, &m.FailedDelivery, cursor)
	if m.Members == nil {
		return events, err
	}

	return slices.DeleteFunc(events, func(d fsm.FailedDelivery) bool {
		_, selected := slices.BinarySearch(m.Members, d.Seq)
		return !selected
	}), err
}

// exportFromLog writes records without the destination's responses. Below feature level 2, no volume has those of parked events.
func (s *Service) exportFromLog(w io.Writer, events []fsm.FailedDelivery) error {
	for i := range events {
		emitter, _ := s.deps.Machine.Emitter(events[i].EmitterRef)
		record, err := rebuiltRecord(s.deps.Reader, &events[i], emitter)
		if err != nil {
			return fmt.Errorf("read a parked event: %w", err)
		}

		line, err := record.AppendLine(nil)
		if err != nil {
			return fmt.Errorf("encode record %s: %w", record.ID, err)
		}
		if _, err := w.Write(line); err != nil {
			return err
		}
	}
	return nil
}
