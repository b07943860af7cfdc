package postgres

import (
	"context"
	"encoding/json"
	"fmt"
	"time"

	"github.com/jackc/pgx/v5"
	"github.com/jackc/pgx/v5/pgxpool"

	"penstock/plugin"
)

// maxOutboxRows keeps the checkpoint below 64 KiB: a row takes at most 32 bytes of it.
const maxOutboxRows = 2000

// outbox moves the rows of a table into the channel.
//
// It keeps no cursor, because a row with a low id can commit after one with a high id. It reads the rows that are
// there, and deletes them once the node has committed them. The checkpoint names the rows of the last batch, so the
// next process can finish a lost delete. A row is known by id and xmin, because a sequence can be reset.
type outbox struct {
	pool     *pgxpool.Pool
	table    tableName
	source   string
	poll     time.Duration
	nextPoll time.Time // owned by Read
	// turn holds a token from a Read until its Ack, because a second Read would find the same rows.
	turn chan struct{}
}

func openOutbox(ctx context.Context, c sourceConfig, pool *pgxpool.Pool, from checkpoint) (plugin.Source, error) {
	var system, database string
	err := pool.QueryRow(ctx, `SELECT system_identifier::text, current_database() FROM pg_control_system()`).Scan(&system, &database)
	if err != nil {
		return nil, fmt.Errorf("identify the server: %w", err)
	}
	o := &outbox{
		pool: pool, table: c.Outbox, source: eventSource(system, database, string(c.Outbox)),
		poll: time.Duration(c.Poll), turn: make(chan struct{}, 1),
	}
	if from.Stream != o.source {
		return o, nil
	}
	return o, o.delete(ctx, from)
}

func selectOutbox(table tableName) string {
	return `SELECT id::bigint, xmin::text::bigint, coalesce(type::text, ''), coalesce(subject::text, ''), coalesce(data::text, 'null')
		FROM ` + table.sql() + ` AS o ORDER BY o.id LIMIT $1`
}

func (o *outbox) Read(ctx context.Context, req *plugin.ReadRequest) (*plugin.SourceBatch, error) {
	wait, cancel := context.WithTimeout(ctx, maxWait(req))
	defer cancel()
	for {
		select {
		case o.turn <- struct{}{}:
		case <-wait.Done():
			return nil, ctx.Err()
		}
		select {
		case <-time.After(time.Until(o.nextPoll)):
		case <-wait.Done():
			<-o.turn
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
		<-o.turn
	}
}

// fetch returns nil if the table is empty.
func (o *outbox) fetch(ctx context.Context, req *plugin.ReadRequest) (*plugin.SourceBatch, error) {
	rows, err := o.pool.Query(ctx, selectOutbox(o.table), min(req.MaxRecords, maxOutboxRows))
	if err != nil {
		return nil, err
	}
	defer rows.Close()
	batch, at := collector{limits: req}, checkpoint{Stream: o.source}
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
	return &plugin.SourceBatch{Records: batch.records, Checkpoint: at.encode()}, nil
}

func (o *outbox) Ack(ctx context.Context, req *plugin.AckRequest) error {
	at, err := decodeCheckpoint(req.Checkpoint)
	if err != nil {
		return err
	}
	if err := o.delete(ctx, at); err != nil {
		return err
	}
	select {
	case <-o.turn:
		return nil
	case <-ctx.Done():
		return ctx.Err()
	}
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
