package postgres

import (
	"cmp"
	"context"
	"fmt"
	"slices"
	"time"

	"github.com/jackc/pglogrepl"
	"google.golang.org/protobuf/proto"

	"penstock/plugin"
)

// maxRecordBytes is the most data that the node keeps in one event.
const maxRecordBytes = 4 << 20

// stream turns pgoutput messages into records, and tracks their position.
//
// The server sends whole transactions in commit order, from the slot's position. The checkpoint names the last
// transaction in the channel and counts its changes, and the stream skips everything up to there. Memory therefore does
// not grow with a transaction.
type stream struct {
	catalog querier
	slot    string
	text    *charset

	baseTypes map[uint32]uint32    // of the domains in the next relation, by OID
	relations map[uint32]*relation // by OID
	latest    uint32               // the relation that was described last, if no change has come since

	at          checkpoint              // covers exactly the drained records
	transaction *pglogrepl.BeginMessage // nil between transactions
	changes     uint64                  // decoded in this transaction
	queue       []queued                // the rest of the last message

	replaying bool      // the server has not resent the checkpoint's transaction yet
	described bool      // a table was described since the publication was last checked
	snapshot  *snapshot // nil unless the setting is on
}

type queued struct {
	record *plugin.Record
	passed func() // moves the checkpoint past the record; nil if more parts follow
}

// drain moves the queue into the batch, and reports whether all of it fitted. Only then may decode be called.
func (s *stream) drain(batch *collector) bool {
	for len(s.queue) > 0 && batch.add(s.queue[0].record) {
		if passed := s.queue[0].passed; passed != nil {
			passed()
		}
		s.queue = s.queue[1:]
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
		return s.recognise(m)
	case *pglogrepl.CommitMessage:
		s.transaction = nil
		s.advance(m.TransactionEndLSN)
	case *pglogrepl.TypeMessage:
		s.noteType(m)
	case *pglogrepl.RelationMessage:
		return s.describe(ctx, m)
	case *pglogrepl.InsertMessage:
		return s.enqueue(ctx, opInsert, m.RelationID, nil, m.Tuple)
	case *pglogrepl.UpdateMessage:
		return s.enqueue(ctx, opUpdate, m.RelationID, m.OldTuple, m.NewTuple)
	case *pglogrepl.DeleteMessage:
		return s.enqueue(ctx, opDelete, m.RelationID, m.OldTuple, nil)
	case *pglogrepl.TruncateMessage:
		s.latest = 0
		for _, oid := range m.RelationIDs {
			if err := s.enqueue(ctx, opTruncate, oid, nil, nil); err != nil {
				return err
			}
		}
	}
	return nil
}

// describe records the table definition in a relation message.
func (s *stream) describe(ctx context.Context, m *pglogrepl.RelationMessage) error {
	for _, column := range m.Columns {
		column.DataType = cmp.Or(s.baseTypes[column.DataType], column.DataType)
	}

	s.described = true
	s.latest = m.RelationID
	s.baseTypes = nil

	r, err := newRelation(ctx, s.text, m)
	if err != nil {
		return err
	}

	r.partitionKeys = map[uint32][]string{}
	if earlier := s.relations[m.RelationID]; earlier != nil && r.full {
		r.partitionKeys = earlier.partitionKeys
	}
	s.relations[m.RelationID] = r

	if !r.full {
		return nil
	}
	return r.readPrimaryKey(ctx, s.catalog, m.RelationID, s.slot)
}

// noteType records the base type of a domain. The server describes a domain by the name of its innermost base type, and
// sends pg_catalog as an empty namespace.
func (s *stream) noteType(m *pglogrepl.TypeMessage) {
	if s.baseTypes == nil {
		s.baseTypes = map[uint32]uint32{}
	}
	if m.Namespace == "" {
		s.baseTypes[m.DataType] = plainTypes[m.Name]
	}
}

// enqueue queues the record for a change, unless the checkpoint already covers it.
func (s *stream) enqueue(ctx context.Context, op string, oid uint32, before, after *pglogrepl.TupleData) error {
	table := s.relations[oid]
	if table == nil || s.transaction == nil {
		return fmt.Errorf("a change to relation %d came before its description or its transaction", oid)
	}

	// The server describes a partition right after the table under whose name its changes are published.
	if s.latest != 0 && s.latest != oid {
		table.notePartition(s.latest, s.relations[s.latest])
	}
	s.latest = 0

	s.changes++
	begin, number := s.transaction, s.changes
	if s.at.covers(begin, number) {
		return nil
	}

	record, err := table.record(ctx, op, begin.FinalLSN, before, after)
	if err != nil {
		return err
	}
	if s.snapshot.observe(begin.Xid, oid, op, tuple{table, before}, tuple{table, after}) {
		record.Event.Extensions = append(record.Event.Extensions, &plugin.Extension{Name: earlyExtension, Value: "true"})
	}

	s.push(record, changeID(begin, number), begin.CommitTime, func() { s.at.pass(begin, number) })
	return nil
}

// changeID returns the ID of the change with this number in the transaction. It has the commit time, because the copies of
// a server share its identity and write different changes at the same LSNs. The time comes from the WAL, so a change that
// is read again keeps its ID, even on a promoted standby.
func changeID(t *pglogrepl.BeginMessage, number uint64) string {
	return fmt.Sprintf("%016X-%d-%d", uint64(t.FinalLSN), t.CommitTime.UnixMicro(), number)
}

// isAfterGap reports whether the record being queued follows a skipped gap. Rows of a snapshot are outside any transaction.
func (s *stream) isAfterGap() bool {
	mayPrecedeGap := s.at.GapAhead && s.transaction != nil && uint64(s.transaction.FinalLSN) < s.at.Accepted
	return s.at.Skipped != "" && !mayPrecedeGap
}

// push fills in the ID, source and time of a record, and queues it. passed is called once the record is in a batch.
//
// The node would split an oversized record itself, but it rejects responses above 64 MiB. So push splits the record first,
// into the same parts with the same IDs. After a restart, all parts of an unfinished change are sent again.
func (s *stream) push(record *plugin.Record, id string, at time.Time, passed func()) {
	e, data := record.Event, record.Event.Data
	e.Id = id + s.at.Suffix
	e.Source = s.at.Stream
	e.Time = at.UTC().Format(time.RFC3339Nano)
	if s.isAfterGap() {
		e.Extensions = append(e.Extensions, &plugin.Extension{Name: gapExtension, Value: s.at.Skipped})
	}

	if len(data) <= maxRecordBytes {
		s.queue = append(s.queue, queued{record, passed})
		return
	}

	e.Data = nil
	e.DataKind = plugin.DataBinary
	chunks := slices.Collect(slices.Chunk(data, maxRecordBytes))
	for i, chunk := range chunks {
		part := proto.CloneOf(e)
		part.Id = fmt.Sprintf("%s#%d", e.Id, i+1)
		part.Data = chunk
		reason := fmt.Sprintf("part %d of %d of a record of %d bytes, which is too large for an event", i+1, len(chunks), len(data))
		s.queue = append(s.queue, queued{&plugin.Record{Event: part, Poison: reason}, nil})
	}
	s.queue[len(s.queue)-1].passed = passed
}
