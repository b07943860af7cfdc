package postgres

import (
	"context"
	"encoding/json"
	"fmt"
	"sync"
	"time"

	"github.com/jackc/pgx/v5"
	"github.com/jackc/pgx/v5/pgxpool"

	"penstock/plugin"
)

const (
	// maxOutboxRows bounds the unacknowledged rows. Each takes up to 32 of the checkpoint's 65,536 bytes.
	maxOutboxRows = 2000
	maxBatchRows  = maxOutboxRows / 2
)

// outbox moves the rows of a table into the channel.
//
// It keeps no cursor, because a row with a low id can commit after one with a high id. It reads the rows that are
// there, and deletes them once the node has committed them. The checkpoint names all rows not yet deleted, so the
// next process can finish a lost delete. A row is known by id and xmin, because a sequence can be reset.
type outbox struct {
	pool     *pgxpool.Pool
	table    tableName
	source   string
	poll     time.Duration
	nextPoll time.Time     // owned by Read
	expected int           // the rows that the next batch should have room for; owned by Read
	acked    chan struct{} // wakes a Read that waits for room

	mu      sync.Mutex
	unacked []checkpoint // the rows of each batch between its Read and its Ack, oldest first
}

func openOutbox(ctx context.Context, c sourceConfig, pool *pgxpool.Pool, from checkpoint) (plugin.Source, error) {
	var system, database string
	err := pool.QueryRow(ctx, `SELECT system_identifier::text, current_database() FROM pg_control_system()`).Scan(&system, &database)
	if err != nil {
		return nil, fmt.Errorf("identify the server: %w", err)
	}
	o := &outbox{
		pool: pool, table: c.Outbox, source: eventSource(system, database, string(c.Outbox)),
		poll: time.Duration(c.Poll), expected: maxBatchRows, acked: make(chan struct{}, 1),
	}
	if from.Stream != o.source {
		return o, nil
	}
	return o, o.delete(ctx, from)
}

func selectOutbox(table tableName) string {
	return `SELECT id::bigint, xmin::text::bigint, coalesce(type::text, ''), coalesce(subject::text, ''), coalesce(data::text, 'null')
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
		all.IDs, all.XMins = append(all.IDs, rows.IDs...), append(all.XMins, rows.XMins...)
	}
	return all
}

// fetch returns nil if there is no new row, or no room for one.
func (o *outbox) fetch(ctx context.Context, req *plugin.ReadRequest) (*plugin.SourceBatch, error) {
	skip := o.unackedRows().IDs
	limit := min(int(req.MaxRecords), o.expected, maxOutboxRows-len(skip))
	rows, err := o.pool.Query(ctx, selectOutbox(o.table), limit, skip)
	if err != nil {
		return nil, err
	}
	defer rows.Close()
	batch, at := collector{limits: req}, checkpoint{}
	for rows.Next() {
		var id, xmin int64
		e := &plugin.Event{Source: o.source, DataContentType: "application/json", DataKind: plugin.DataJSON}
		if err := rows.Scan(&id, &xmin, &e.Type, &e.Subject, &e.Data); err != nil {
			return nil, err
		}
		e.Id = fmt.Sprintf("%d-%d", id, xmin)
		record := &plugin.Record{Event: e}
		if !json.Valid(e.Data) {
			record.Poison, e.DataKind = "the column data is not JSON", plugin.DataBinary
		}
		if !batch.add(record) {
			break
		}
		at.IDs, at.XMins = append(at.IDs, id), append(at.XMins, xmin)
	}
	if rows.Err() != nil || len(batch.records) == 0 {
		return nil, rows.Err()
	}
	// The server sends all rows up to the limit, even those that do not fit. So the limit follows their size.
	o.expected = min(max(len(batch.records)*int(req.MaxBytes)/batch.bytes, 1), 2*o.expected, maxBatchRows)
	o.mu.Lock()
	o.unacked = append(o.unacked, at)
	o.mu.Unlock()
	// Batches commit in order, so the earlier ones are in the channel whenever this checkpoint is.
	return &plugin.SourceBatch{Records: batch.records, Checkpoint: o.unackedRows().encode()}, nil
}

func (o *outbox) Ack(ctx context.Context, req *plugin.AckRequest) error {
	at, err := decodeCheckpoint(req.Checkpoint)
	if err != nil {
		return err
	}
	if err := o.delete(ctx, at); err != nil {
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

func (o *outbox) delete(ctx context.Context, at checkpoint) error {
	err := transact(ctx, o.pool, func(tx pgx.Tx) error {
		_, err := tx.Exec(ctx, `DELETE FROM `+o.table.sql()+` AS o USING unnest($1::bigint[], $2::bigint[]) AS sent (id, writer)
			WHERE o.id = sent.id AND o.xmin::text::bigint = sent.writer`, at.IDs, at.XMins)
		return err
	})
	if err != nil {
		return classify(fmt.Errorf("delete from %s: %w", o.table, err))
	}
	return nil
}

func (o *outbox) Close() error {
	o.pool.Close()
	return nil
}
