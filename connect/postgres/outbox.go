package postgres

import (
	"cmp"
	"context"
	"encoding/binary"
	"encoding/json"
	"errors"
	"fmt"
	"slices"
	"strings"
	"sync"
	"time"

	"github.com/jackc/pgx/v5"
	"github.com/jackc/pgx/v5/pgxpool"

	"penstock/plugin"
)

const (
	// maxOutboxRows bounds the unacknowledged rows, and maxOutboxBytes their part of the checkpoint's 65,536 bytes.
	maxOutboxRows  = 2000
	maxOutboxBytes = 65_000
	maxBatchRows   = maxOutboxRows / 2

	// outboxHash hashes the event in row o. PostgreSQL keeps this function stable, because hash partitioning depends on it.
	outboxHash = `hashtextextended(format('%L%L%L', o.type, o.subject, o.data) COLLATE "C", 0) & 4294967295`
)

var errFewerRows = errors.New("rows that are in the channel stay in the table: remove the trigger, rule or policy that keeps them")

// outbox moves the rows of a table into the channel.
//
// It keeps no cursor, because a row with a low ID can commit after one with a high ID. Instead it reads whatever rows
// exist, and deletes them once the node has committed them. The checkpoint lists the rows that are not deleted yet, so that
// the next process can finish an interrupted delete.
//
// A row is identified by its ID, its xmin and a hash of its event, because a sequence can be reset, and the server reuses
// both numbers after a failover or a restore.
type outbox struct {
	pool   *pgxpool.Pool
	table  tableName
	source string
	query  string // in the database's encoding
	poll   time.Duration
	acked  chan struct{} // wakes a Read that waits for space

	// These fields are only used by Read.
	text      *charset
	nextPoll  time.Time
	nextCheck time.Time // when to check for policies that hide rows
	expected  int       // how many rows are expected to fit in the next batch

	mu      sync.Mutex
	unacked []checkpoint // the rows of each batch between its Read and its Ack, oldest first
}

func openOutbox(ctx context.Context, c sourceConfig, pool *pgxpool.Pool, from checkpoint) (plugin.Source, error) {
	var system, database, encoding string
	err := pool.QueryRow(ctx, `SELECT system_identifier::text, current_database(), current_setting('server_encoding')
		FROM pg_catalog.pg_control_system()`).Scan(&system, &database, &encoding)
	if err != nil {
		return nil, fmt.Errorf("identify the server: %w", err)
	}

	o := &outbox{
		pool:     pool,
		table:    c.Outbox,
		source:   eventSource(system, database, string(c.Outbox)),
		text:     newCharset(pool, encoding),
		poll:     time.Duration(c.Poll),
		expected: maxBatchRows,
		acked:    make(chan struct{}, 1),
	}
	if o.query, err = o.text.encode(ctx, selectOutbox(o.table)); err != nil {
		return nil, err
	}

	if err := o.requireAllRows(ctx); err != nil {
		return nil, err
	}

	if from.Stream != o.source {
		return o, nil
	}

	// Finish any delete that the previous process did not get to.
	return o, o.delete(ctx, from)
}

// requireAllRows fails if the source might not be able to read and delete every row. It checks at most once a second, which
// is safe because hidden rows stay in the table.
func (o *outbox) requireAllRows(ctx context.Context) error {
	if time.Now().Before(o.nextCheck) {
		return nil
	}

	o.nextCheck = time.Now().Add(time.Second)
	return transact(ctx, o.pool, func(tx pgx.Tx) error { return rejectIfAny(ctx, tx, unfitOutbox, o.table.sql()) })
}

func selectOutbox(table tableName) string {
	return `SELECT id::bigint, xmin::text::bigint, ` + outboxHash + `,
		coalesce(type::text, ''), coalesce(subject::text, ''), coalesce(data::text, 'null')
		FROM ` + table.sql() + ` AS o WHERE o.id NOT IN (SELECT unnest($2::bigint[])) ORDER BY o.id LIMIT $1`
}

func (o *outbox) Read(ctx context.Context, req *plugin.ReadRequest) (*plugin.SourceBatch, error) {
	wait, cancel := context.WithTimeout(ctx, maxWait(req))
	defer cancel()

	for {
		select {
		case <-time.After(time.Until(o.nextPoll)):
		case <-o.acked:
		case <-wait.Done():
			return nil, ctx.Err()
		}

		if err := o.requireAllRows(ctx); err != nil {
			return nil, err
		}

		batch, err := o.fetch(ctx, req)
		if err != nil {
			return nil, classify(fmt.Errorf("read %s: %w", o.table, err))
		}
		if batch != nil {
			return batch, nil
		}

		o.nextPoll = time.Now().Add(o.poll)
	}
}

// unackedRows returns the rows of all batches that await their Ack.
func (o *outbox) unackedRows() checkpoint {
	o.mu.Lock()
	defer o.mu.Unlock()

	all := checkpoint{Stream: o.source, IDs: []int64{}} // nil would be SQL's NULL
	for _, rows := range o.unacked {
		all.IDs = append(all.IDs, rows.IDs...)
		all.XMins = append(all.XMins, rows.XMins...)
		all.Hashes = append(all.Hashes, rows.Hashes...)
	}
	return all
}

// fetch returns a batch of new rows, or nil if there are none or the checkpoint has no room for them.
func (o *outbox) fetch(ctx context.Context, req *plugin.ReadRequest) (*plugin.SourceBatch, error) {
	unacked := o.unackedRows()
	skip := unacked.IDs
	space := maxOutboxBytes - len(unacked.encode())
	limit := min(int(req.MaxRecords), o.expected, maxOutboxRows-len(skip))
	rows, err := o.readRows(ctx, limit, skip, int(req.MaxBytes))
	if err != nil {
		return nil, err
	}

	batch := collector{limits: req}
	var at checkpoint
	for _, row := range rows {
		record, err := o.record(ctx, row)
		if err != nil {
			return nil, err
		}

		// The length of the event ID is an upper bound for the row's size in the checkpoint.
		space -= len(record.Event.Id)
		if space < 0 || !batch.add(record) {
			break
		}

		at.IDs = append(at.IDs, row.id)
		at.XMins = append(at.XMins, row.xmin)
		at.Hashes = binary.BigEndian.AppendUint32(at.Hashes, row.hash)
	}
	if len(batch.records) == 0 {
		return nil, nil
	}

	// The server sends every row up to the limit, even those that don't fit, so adapt the limit to the row size.
	o.expected = min(max(len(batch.records)*int(req.MaxBytes)/batch.bytes, 1), 2*o.expected, maxBatchRows)

	o.mu.Lock()
	o.unacked = append(o.unacked, at)
	o.mu.Unlock()

	// Batches commit in order, so the earlier ones are in the channel whenever this checkpoint is.
	return &plugin.SourceBatch{Records: batch.records, Checkpoint: o.unackedRows().encode()}, nil
}

// outboxRow has its text in the database's encoding, because one byte that the server cannot convert would fail the query.
type outboxRow struct {
	id, xmin            int64
	hash                uint32
	kind, subject, data []byte
}

// readRows returns up to limit rows whose IDs are not in skip. It stops after the row that exceeds maxBytes.
func (o *outbox) readRows(ctx context.Context, limit int, skip []int64, maxBytes int) (all []outboxRow, err error) {
	sql := strings.Join(begin, ";") + `; SET LOCAL client_encoding = 'SQL_ASCII'`
	err = pgx.BeginTxFunc(ctx, o.pool, pgx.TxOptions{BeginQuery: sql}, func(tx pgx.Tx) error {
		rows, _ := tx.Query(ctx, o.query, limit, skip) // rows.Err returns the error
		for maxBytes >= 0 && rows.Next() {
			var r outboxRow
			if rows.Scan(&r.id, &r.xmin, &r.hash, &r.kind, &r.subject, &r.data) == nil {
				all = append(all, r)
				maxBytes = maxBytes - len(r.kind) - len(r.subject) - len(r.data)
			}
		}
		rows.Close()
		return rows.Err()
	})
	return all, err
}

// record converts an outbox row to a record, which is poison if the row has no UTF-8 form or its data is not JSON.
func (o *outbox) record(ctx context.Context, row outboxRow) (*plugin.Record, error) {
	record := &plugin.Record{}
	for _, column := range []*[]byte{&row.kind, &row.subject, &row.data} {
		text, ok, err := o.text.decode(ctx, *column)
		if err != nil {
			return nil, err
		}
		*column = text
		if !ok {
			record.Poison = "the row has bytes that have no form in UTF-8"
		}
	}

	if record.Poison == "" && !json.Valid(row.data) {
		record.Poison = "the column data is not JSON"
	}

	record.Event = &plugin.Event{
		Id:              fmt.Sprintf("%d-%d-%08x", row.id, row.xmin, row.hash),
		Source:          o.source,
		Type:            strings.ToValidUTF8(string(row.kind), "?"),
		Subject:         strings.ToValidUTF8(string(row.subject), "?"),
		DataContentType: "application/json",
		DataKind:        plugin.DataJSON,
		Data:            row.data,
	}
	if record.Poison != "" {
		record.Event.DataKind = plugin.DataBinary
	}
	return record, nil
}

// Ack deletes the rows of the oldest batch. Earlier calls have deleted the other rows of its checkpoint.
func (o *outbox) Ack(ctx context.Context, _ *plugin.AckRequest) error {
	o.mu.Lock()
	unacked := o.unacked
	o.mu.Unlock()
	if len(unacked) == 0 {
		return errors.New("no batch awaits its acknowledgement")
	}

	if err := o.delete(ctx, unacked[0]); err != nil {
		return err
	}

	o.mu.Lock()
	o.unacked = o.unacked[1:]
	o.mu.Unlock()
	select {
	case o.acked <- struct{}{}:
	default:
	}
	return nil
}

// delete removes the rows listed in at, and ignores those that are already gone. It fails if a row survives, because the
// source would send that row forever.
func (o *outbox) delete(ctx context.Context, at checkpoint) error {
	var hashes []int64
	for hash := range slices.Chunk(at.Hashes, 4) {
		hashes = append(hashes, int64(binary.BigEndian.Uint32(hash)))
	}

	sent := `unnest($1::bigint[], $2::bigint[], $3::bigint[]) AS sent (id, writer, hash)
		WHERE o.id = sent.id AND o.xmin::text::bigint = sent.writer AND sent.hash = ` + outboxHash
	remove := func(tx pgx.Tx) (int64, error) {
		tag, err := tx.Exec(ctx, `DELETE FROM `+o.table.sql()+` AS o USING `+sent, at.IDs, at.XMins, hashes)
		return tag.RowsAffected(), err
	}

	err := transact(ctx, o.pool, func(tx pgx.Tx) error {
		if deleted, err := remove(tx); err != nil || deleted < int64(len(at.IDs)) {
			return cmp.Or(err, errFewerRows)
		}
		return nil
	})

	// If some rows were not deleted, count them to find out whether they were already gone. This is rare, so the first
	// attempt skips the count.
	if errors.Is(err, errFewerRows) {
		err = transact(ctx, o.pool, func(tx pgx.Tx) error {
			var present int64
			err := tx.QueryRow(ctx, `SELECT count(*) FROM `+o.table.sql()+` AS o, `+sent, at.IDs, at.XMins, hashes).Scan(&present)
			if err != nil {
				return err
			}
			if deleted, err := remove(tx); err != nil || deleted < present {
				return cmp.Or(err, errFewerRows)
			}
			return nil
		})
	}
	if err != nil {
		return classify(fmt.Errorf("delete from %s: %w", o.table, err))
	}
	return nil
}

func (o *outbox) Close() error {
	o.pool.Close()
	return nil
}
