package postgres

import (
	"context"
	"encoding/json"
	"fmt"
	"slices"
	"time"

	"github.com/jackc/pglogrepl"

	"penstock/plugin"
)

// maxRecordBytes is the most data that the node keeps in one event. A larger change becomes several poison records,
// because the node refuses an answer above 64 MiB. Each part counts as a change, so the stream can resume between them.
const maxRecordBytes = 4 << 20

// stream turns the messages of pgoutput into records, and keeps their position.
//
// The server sends whole transactions in commit order, and can resume only at the start of one. So a checkpoint
// inside a transaction counts its changes, and the stream skips as many when the transaction comes again. Memory
// therefore does not grow with a transaction.
type stream struct {
	catalog     querier
	relations   map[uint32]*relation    // by OID
	at          checkpoint              // covers exactly the drained records
	transaction *pglogrepl.BeginMessage // nil between transactions
	changes     uint64                  // decoded in this transaction
	queue       []*plugin.Record        // the rest of the last message
}

// drain moves the queue into the batch, and reports whether all of it fitted. Only then may decode be called.
func (s *stream) drain(batch *collector) bool {
	for len(s.queue) > 0 && batch.add(s.queue[0]) {
		s.queue = s.queue[1:]
		s.at.Commit, s.at.Changes = uint64(s.transaction.FinalLSN), s.changes-uint64(len(s.queue))
	}
	return len(s.queue) == 0
}

// advance notes that the server has sent every transaction that commits before lsn.
func (s *stream) advance(lsn pglogrepl.LSN) {
	if s.transaction == nil {
		s.at.LSN = max(s.at.LSN, uint64(lsn))
	}
}

func (s *stream) decode(ctx context.Context, data []byte) error {
	message, err := pglogrepl.Parse(data)
	if err != nil {
		return fmt.Errorf("decode pgoutput: %w", err)
	}
	switch m := message.(type) {
	case *pglogrepl.BeginMessage:
		s.transaction, s.changes = m, 0
	case *pglogrepl.CommitMessage:
		s.transaction = nil
		s.advance(m.TransactionEndLSN)
	case *pglogrepl.RelationMessage:
		s.relations[m.RelationID], err = newRelation(ctx, s.catalog, m)
		return err
	case *pglogrepl.InsertMessage:
		return s.enqueue(opInsert, m.RelationID, nil, m.Tuple)
	case *pglogrepl.UpdateMessage:
		return s.enqueue(opUpdate, m.RelationID, m.OldTuple, m.NewTuple)
	case *pglogrepl.DeleteMessage:
		return s.enqueue(opDelete, m.RelationID, m.OldTuple, nil)
	case *pglogrepl.TruncateMessage:
		for _, oid := range m.RelationIDs {
			if err := s.enqueue(opTruncate, oid, nil, nil); err != nil {
				return err
			}
		}
	}
	return nil
}

func (s *stream) enqueue(op string, oid uint32, before, after *pglogrepl.TupleData) error {
	table := s.relations[oid]
	if table == nil || s.transaction == nil {
		return fmt.Errorf("a change to relation %d came before its description or its transaction", oid)
	}
	c := table.change(op, before, after)
	data, err := json.Marshal(c)
	if err != nil {
		return fmt.Errorf("encode a change to %s: %w", c.Table, err)
	}
	parts := slices.Collect(slices.Chunk(data, maxRecordBytes))
	for i, part := range parts {
		s.changes++
		if uint64(s.transaction.FinalLSN) == s.at.Commit && s.changes <= s.at.Changes {
			continue
		}
		record := &plugin.Record{Event: &plugin.Event{
			Id:     fmt.Sprintf("%016X-%d", uint64(s.transaction.FinalLSN), s.changes),
			Source: s.at.Stream, Type: "postgres." + op, Subject: c.Table,
			Time:            s.transaction.CommitTime.UTC().Format(time.RFC3339Nano),
			Extensions:      []*plugin.Extension{{Name: "partitionkey", Value: table.orderKey(c)}},
			DataContentType: "application/json", DataKind: plugin.DataJSON, Data: part,
		}}
		if len(parts) > 1 {
			record.Poison = fmt.Sprintf("part %d of %d of a change of %d bytes, which is too large for an event", i+1, len(parts), len(data))
			record.Event.DataKind = plugin.DataBinary
		}
		s.queue = append(s.queue, record)
	}
	return nil
}
