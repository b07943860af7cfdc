package postgres

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"github.com/jackc/pglogrepl"
	"github.com/jackc/pgx/v5"
	"github.com/jackc/pgx/v5/pgconn"
	"github.com/jackc/pgx/v5/pgproto3"
	"github.com/jackc/pgx/v5/pgxpool"

	"penstock/plugin"
)

const (
	// linger is the time for which a batch takes further transactions.
	linger = 10 * time.Millisecond
	// maxSilence is the time in which the server must answer a heartbeat.
	maxSilence = 2 * time.Minute
)

// replicationParameters fix the text form of values, whatever the server's defaults are.
var replicationParameters = map[string]string{
	"replication": "database", "DateStyle": "ISO", "IntervalStyle": "iso_8601", "TimeZone": "UTC",
	"extra_float_digits": "3", "bytea_output": "hex",
}

// replication reads a slot. It confirms only positions that the node has committed, so the slot is never ahead of
// the checkpoint unless somebody else has moved it.
type replication struct {
	slot      slot
	heartbeat time.Duration
	acked     atomic.Uint64 // the LSN of the last committed checkpoint
	stopWatch context.CancelFunc
	watching  sync.WaitGroup

	// Read owns the rest.
	conn           *pgconn.PgConn
	stream         *stream
	returned       uint64    // the LSN of the last batch
	confirmed      uint64    // the last LSN sent to the server
	nextHeartbeat  time.Time // when to ask the server for its position
	nextCheckpoint time.Time // when a position without records is worth a log entry
	silence        time.Duration
}

func openReplication(ctx context.Context, c sourceConfig, pool *pgxpool.Pool, from checkpoint) (plugin.Source, error) {
	settings := &pool.Config().ConnConfig.Config
	maps.Copy(settings.RuntimeParams, replicationParameters)
	conn, err := pgconn.ConnectConfig(ctx, settings)
	if err != nil {
		return nil, err
	}
	r := &replication{slot: slot{pool, c.Slot}, heartbeat: time.Duration(c.Heartbeat), conn: conn, returned: from.LSN}
	r.acked.Store(from.LSN)
	r.stream = &stream{catalog: pool, relations: map[uint32]*relation{}}
	if r.stream.at, err = r.start(ctx, c.Publication, from); err != nil {
		return nil, errors.Join(err, conn.Close(ctx))
	}
	watch, stop := context.WithCancel(context.Background())
	r.stopWatch = stop
	r.watching.Go(func() { r.slot.watch(watch, r.heartbeat) })
	return r, nil
}

// inheritReplication continues the slot of another cluster's source. The slot is more exact than that source's
// offsets, which may be old. A new slot would silently skip all changes before its creation.
func inheritReplication(ctx context.Context, c sourceConfig, pool *pgxpool.Pool, from checkpoint) (plugin.Source, error) {
	switch _, err := (slot{pool, c.Slot}).measure(ctx); {
	case errors.Is(err, pgx.ErrNoRows):
		return nil, plugin.Permanent(fmt.Errorf("slot %s does not exist: changes may be missing; "+
			"to accept that, give the source a new name and no start_offsets", c.Slot))
	case err != nil:
		return nil, err
	}
	return openReplication(ctx, c, pool, from)
}

// start begins the stream and returns its position. It fails if the stream would not continue the checkpoint.
func (r *replication) start(ctx context.Context, publication string, from checkpoint) (checkpoint, error) {
	system, err := pglogrepl.IdentifySystem(ctx, r.conn)
	if err != nil {
		return from, fmt.Errorf("identify the server: %w", err)
	}
	name, lsn := eventSource(system.SystemID, system.DBName, publication), pglogrepl.LSN(from.LSN)
	switch {
	case from.Stream == "":
		err = r.slot.create(ctx, publication)
	case from.Stream != name:
		err = cannotResume("the checkpoint belongs to %s, not to %s", from.Stream, name)
	case lsn > system.XLogPos:
		err = cannotResume("the server's WAL ends at %s, before the checkpoint %s", system.XLogPos, lsn)
	}
	if err != nil {
		return from, err
	}
	if r.stream.text, err = stopConverting(ctx, r.conn, r.slot.pool); err != nil {
		return from, err
	}
	if publication, err = r.stream.text.encode(ctx, publication); err != nil {
		return from, err
	}
	err = pglogrepl.StartReplication(ctx, r.conn, quote(r.slot.name), lsn, pglogrepl.StartReplicationOptions{
		PluginArgs: []string{"proto_version '1'", "publication_names '" + strings.ReplaceAll(quote(publication), "'", "''") + "'"},
	})
	if err != nil {
		return from, fmt.Errorf("start replication: %w", err)
	}
	// The server silently skips ahead to the slot's position. Nobody else can move the slot now.
	confirmed, err := r.slot.measure(ctx)
	if from.Stream == "" {
		return checkpoint{Stream: name, LSN: uint64(confirmed)}, err
	}
	if confirmed > lsn {
		return from, cannotResume("slot %s is at %s, after the checkpoint %s", r.slot.name, confirmed, lsn)
	}
	return from, err
}

func cannotResume(format string, args ...any) error {
	return plugin.Permanent(fmt.Errorf(format+": changes may be missing; to accept that, give the source a new name and slot", args...))
}

// Read ends a batch between two transactions, unless a transaction exceeds the request's limits.
func (r *replication) Read(ctx context.Context, req *plugin.ReadRequest) (*plugin.SourceBatch, error) {
	batch := &collector{limits: req}
	deadline := time.Now().Add(maxWait(req))
	var lingerEnd time.Time
	for r.stream.drain(batch) {
		if len(batch.records) > 0 && lingerEnd.IsZero() {
			lingerEnd = time.Now().Add(linger)
		}
		until := deadline
		if !lingerEnd.IsZero() && r.stream.transaction == nil {
			until = lingerEnd
		}
		if !time.Now().Before(until) {
			break
		}
		if err := r.confirm(ctx); err != nil {
			return nil, err
		}
		if err := r.receive(ctx, until); err != nil {
			return nil, fmt.Errorf("read slot %s: %w", r.slot.name, err)
		}
	}
	at := r.stream.at
	if len(batch.records) == 0 && (at.LSN == r.returned || time.Now().Before(r.nextCheckpoint)) {
		return nil, nil
	}
	r.returned, r.nextCheckpoint = at.LSN, time.Now().Add(r.heartbeat)
	return &plugin.SourceBatch{
		Records: batch.records, Checkpoint: at.encode(), Offsets: []*plugin.Offset{{Partition: r.slot.name, Position: at.LSN}},
	}, nil
}

// confirm lets the server forget the acknowledged changes. A heartbeat also asks for the server's position, which
// moves the slot past the WAL of other tables and databases.
func (r *replication) confirm(ctx context.Context) error {
	acked, heartbeat := r.acked.Load(), time.Now().After(r.nextHeartbeat)
	if acked == r.confirmed && !heartbeat {
		return nil
	}
	if heartbeat {
		r.nextHeartbeat = time.Now().Add(r.heartbeat)
	}
	r.confirmed = acked
	status := pglogrepl.StandbyStatusUpdate{WALWritePosition: pglogrepl.LSN(acked), ReplyRequested: heartbeat}
	if err := pglogrepl.SendStandbyStatusUpdate(ctx, r.conn, status); err != nil {
		return fmt.Errorf("confirm %s: %w", status.WALWritePosition, err)
	}
	return nil
}

// receive handles the next message, if it arrives in time.
func (r *replication) receive(ctx context.Context, until time.Time) error {
	began := time.Now()
	wait, cancel := context.WithDeadline(ctx, until)
	defer cancel()
	message, err := r.conn.ReceiveMessage(wait)
	if pgconn.Timeout(err) && ctx.Err() == nil {
		if r.silence += time.Since(began); r.silence > r.heartbeat+maxSilence {
			return fmt.Errorf("the server has not answered a heartbeat for %s", maxSilence)
		}
		return nil
	}
	r.silence = 0
	switch m := message.(type) {
	case *pgproto3.CopyData:
		return r.handle(ctx, m.Data)
	case *pgproto3.ErrorResponse:
		return pgconn.ErrorResponseToPgError(m)
	case *pgproto3.CopyDone, *pgproto3.CommandComplete:
		return errors.New("the server ended the stream")
	}
	return err
}

func (r *replication) handle(ctx context.Context, data []byte) error {
	switch {
	case len(data) > 0 && data[0] == pglogrepl.XLogDataByteID:
		wal, err := pglogrepl.ParseXLogData(data[1:])
		if err != nil {
			return err
		}
		return r.stream.decode(ctx, wal.WALData)
	case len(data) > 0 && data[0] == pglogrepl.PrimaryKeepaliveMessageByteID:
		keepalive, err := pglogrepl.ParsePrimaryKeepaliveMessage(data[1:])
		if err != nil {
			return err
		}
		r.stream.advance(keepalive.ServerWALEnd)
		if keepalive.ReplyRequested {
			// A server that shuts down waits until its last position is confirmed. It asks again at once after
			// each answer, so the answer is delayed a little.
			r.nextHeartbeat, r.nextCheckpoint = time.Now().Add(linger), time.Time{}
		}
		return nil
	}
	return errors.New("unknown replication message")
}

// Ack leaves the confirmation to Read, which owns the connection.
func (r *replication) Ack(_ context.Context, req *plugin.AckRequest) error {
	at, err := decodeCheckpoint(req.Checkpoint)
	if err == nil {
		r.acked.Store(at.LSN)
	}
	return err
}

func (r *replication) Close() error {
	r.stopWatch()
	r.watching.Wait()
	defer r.slot.pool.Close()
	ctx, cancel := context.WithTimeout(context.Background(), time.Second)
	defer cancel()
	return r.conn.Close(ctx)
}
