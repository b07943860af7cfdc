package postgres

import (
	"bytes"
	"cmp"
	"context"
	"errors"
	"fmt"
	"maps"
	"sync"
	"sync/atomic"
	"time"

	"github.com/jackc/pglogrepl"
	"github.com/jackc/pgx/v5/pgconn"
	"github.com/jackc/pgx/v5/pgproto3"
	"github.com/jackc/pgx/v5/pgxpool"

	"penstock/plugin"
)

const (
	// linger is how long a batch waits for further transactions.
	linger = 10 * time.Millisecond
	// maxSilence is the time in which the server must respond to a heartbeat.
	maxSilence = 2 * time.Minute
	// maxSenderTimeout is PostgreSQL's default for wal_sender_timeout.
	maxSenderTimeout = time.Minute
)

// connectReplication opens a replication connection with the settings of the pool.
func connectReplication(ctx context.Context, pool *pgxpool.Pool) (*pgconn.PgConn, error) {
	settings := &pool.Config().ConnConfig.Config
	maps.Copy(settings.RuntimeParams, textFormat)
	settings.RuntimeParams["replication"] = "database"
	settings.RuntimeParams["client_min_messages"] = "warning" // PostgreSQL 18 reports a gap with a warning

	conn, err := pgconn.ConnectConfig(ctx, settings)
	if err != nil {
		return nil, fmt.Errorf("open a replication connection, which needs the server's own address, not a pooler's: %w", err)
	}
	return conn, nil
}

// limitSenderTimeout lowers a long wal_sender_timeout for this connection. While the server passes over a transaction that
// the publication leaves out, it responds only after half of that time, which must be well within maxSilence. It responds
// at once if the timeout is 0.
func limitSenderTimeout(ctx context.Context, conn *pgconn.PgConn) error {
	sql := fmt.Sprintf(`SELECT set_config(name, '%[1]d', false) FROM pg_settings
		WHERE CASE name WHEN 'wal_sender_timeout' THEN setting::int > %[1]d END`, maxSenderTimeout.Milliseconds())
	if err := conn.Exec(ctx, sql).Close(); err != nil {
		return fmt.Errorf("set wal_sender_timeout: %w", err)
	}
	return nil
}

// replication reads a slot. It confirms only positions that the node has committed, so the slot is never ahead of
// the checkpoint unless somebody else has moved it.
type replication struct {
	slot        slot
	publication publication
	heartbeat   time.Duration
	acked       atomic.Uint64         // the LSN of the last checkpoint that this process has seen committed
	released    atomic.Pointer[error] // why the source has closed its connection, if it has

	// withoutSnapshot is the stored checkpoint less its snapshot, if it has one although the setting is now off. It never changes.
	withoutSnapshot []byte

	stopWatch context.CancelFunc
	watching  sync.WaitGroup

	mu   sync.Mutex // guards the use of conn, which only Read replaces
	conn *pgconn.PgConn

	// The remaining fields are only used by Read.
	stream   *stream
	inherits bool // the source has offsets of another cluster, so its slot must exist
	skip     bool // an operator has accepted the gaps, and no batch has recorded that yet

	from, stride pglogrepl.LSN // the start of the stream, and the last step over an accepted gap
	offset       uint64        // never decreases, even if the server's WAL does
	returned     []byte        // the checkpoint of the last batch

	nextHeartbeat      time.Time // when to ask the server for its position
	nextCheckpoint     time.Time // when a position without records is worth a log entry
	nextComparison     time.Time // when to look for changes of the publication
	nextNameComparison time.Time // when to look for tables that have taken a published name
	silence            time.Duration
}

func openReplication(ctx context.Context, c sourceConfig, pool *pgxpool.Pool, at checkpoint, req *plugin.OpenSourceRequest) (plugin.Source, error) {
	r := &replication{
		slot:        slot{pool, c.Slot},
		publication: publication{pool, c.Publication},
		heartbeat:   time.Duration(c.Heartbeat),
		stream:      &stream{catalog: pool, slot: c.Slot, at: at},
		inherits:    len(req.Offsets) > 0,
		skip:        req.SkipGap,
	}

	for _, o := range req.Offsets {
		if o.Partition == c.Slot {
			r.offset = o.Position
		}
	}
	if !c.Snapshot || r.skip {
		r.stream.at.Snapshot = nil
	}
	if at.Snapshot != nil && !c.Snapshot && !r.skip {
		r.withoutSnapshot = r.stream.at.encode()
	}

	if err := r.open(ctx, c.Snapshot); err != nil {
		r.disconnect()
		return nil, err
	}

	watch, stop := context.WithCancel(context.Background())
	r.stopWatch = stop
	r.watching.Go(func() { r.watch(watch) })
	return r, nil
}

func (r *replication) open(ctx context.Context, withSnapshot bool) (err error) {
	if err := rejectIfAny(ctx, r.slot.pool, standby); err != nil {
		return err
	}

	// Check a new source's tables before creating its slot, which would make the server retain WAL.
	if withSnapshot && r.stream.at.Stream == "" {
		if err := rejectIfAny(ctx, r.slot.pool, unfitForSnapshot, r.publication.name, 0); err != nil {
			return err
		}
	}

	if err := refuseIfSynchronous(ctx, r.slot.pool); err != nil {
		return cmp.Or(r.reserveSlot(ctx), err)
	}

	if err := r.resume(ctx); err != nil || !withSnapshot {
		return err
	}

	r.stream.snapshot, err = openSnapshot(ctx, r.publication, r.stream)
	return err
}

// reserveSlot creates the slot of a new source that can't stream yet, so that it misses no change in the meantime.
func (r *replication) reserveSlot(ctx context.Context) error {
	if r.stream.at.Stream != "" || r.inherits {
		return nil
	}

	if err := r.comparePublication(ctx); err != nil {
		return err
	}
	return r.ensureSlot(ctx)
}

// Read ends a batch between two transactions, unless a transaction exceeds the request's limits.
func (r *replication) Read(ctx context.Context, req *plugin.ReadRequest) (*plugin.SourceBatch, error) {
	// An operator who wants a new snapshot turns the setting on again as soon as the source is running, which it is after its
	// first Read. So the old snapshot must be forgotten with that Read, even if the server has much to resend.
	if r.withoutSnapshot != nil && r.returned == nil {
		return r.batchOf(nil, r.withoutSnapshot), nil
	}

	batch := &collector{limits: req}
	if err := r.collect(ctx, batch); err != nil {
		return nil, classify(err)
	}
	if r.stream.replaying || (len(batch.records) == 0 && time.Now().Before(r.nextCheckpoint)) {
		return nil, nil
	}

	// The server describes a table again when it returns to the publication, so checking here catches the gap before any of
	// the table's changes are sent.
	if r.stream.described || time.Now().After(r.nextComparison) {
		if err := r.comparePublication(ctx); err != nil {
			return nil, err
		}
		r.stream.described = false
	}

	if err := r.stream.snapshot.trim(ctx); err != nil {
		return nil, err
	}

	at := r.stream.at.encode()
	if len(batch.records) == 0 && bytes.Equal(at, r.returned) {
		return nil, nil
	}

	r.nextCheckpoint = time.Now().Add(r.heartbeat)
	r.offset = max(r.offset, r.stream.at.LSN)
	r.skip = false
	return r.batchOf(batch.records, at), nil
}

// batchOf returns the result of a Read, and remembers its checkpoint.
func (r *replication) batchOf(records []*plugin.Record, at []byte) *plugin.SourceBatch {
	r.returned = at
	return &plugin.SourceBatch{
		Records:    records,
		Checkpoint: at,
		Offsets:    []*plugin.Offset{{Partition: r.slot.name, Position: r.offset}},
	}
}

// collect fills the batch. The first batch after a skip stays empty, so that the new event ID suffix is committed before
// any event uses it.
func (r *replication) collect(ctx context.Context, batch *collector) error {
	deadline := time.Now().Add(maxWait(batch.limits))
	var lingerEnd time.Time
	for (!r.skip || r.stream.replaying) && r.stream.drain(batch) {
		queued, err := r.stream.snapshot.next(ctx)
		if err != nil {
			return err
		}
		if queued {
			continue
		}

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

		if err := r.step(ctx, until, len(batch.records) == 0); err != nil {
			return err
		}
	}
	return nil
}

// step reads one message of the stream or, for an empty batch, one chunk of the snapshot.
func (r *replication) step(ctx context.Context, until time.Time, empty bool) error {
	if empty && r.stream.snapshot.due() {
		return r.stream.snapshot.fetch(ctx)
	}

	err := r.sendHeartbeat(ctx)
	if err == nil {
		err = r.receive(ctx, until)
	}
	if err == nil {
		return nil
	}

	if reason := r.released.Load(); reason != nil {
		return *reason
	}
	return r.handleStreamError(ctx, err)
}

// receive handles the next message, if it arrives in time.
func (r *replication) receive(ctx context.Context, until time.Time) error {
	began := time.Now()
	wait, cancel := context.WithDeadline(ctx, until)
	defer cancel()

	r.mu.Lock()
	message, err := r.conn.ReceiveMessage(wait)
	r.mu.Unlock()
	if pgconn.Timeout(err) && ctx.Err() == nil {
		r.silence += time.Since(began)
		if r.silence > r.heartbeat+maxSilence {
			return fmt.Errorf("the server has not responded to a heartbeat for %s", maxSilence)
		}
		return nil
	}

	r.silence = 0
	switch m := message.(type) {
	case *pgproto3.CopyData:
		return r.handle(ctx, m.Data)
	case *pgproto3.ErrorResponse:
		return pgconn.ErrorResponseToPgError(m)
	case *pgproto3.NoticeResponse:
		// Match on the routine, because the message text depends on the server's language.
		if m.Routine == "LoadPublications" {
			return pgconn.ErrorResponseToPgError((*pgproto3.ErrorResponse)(m))
		}
	case *pgproto3.CopyDone, *pgproto3.CommandComplete:
		return errors.New("the server ended the stream")
	}
	return err
}

// handle processes one replication message, which is either WAL data or a keepalive.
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
		if r.stream.replaying && uint64(keepalive.ServerWALEnd) > r.stream.at.Commit {
			return errDiverged
		}

		r.stream.advance(keepalive.ServerWALEnd)
		if keepalive.ReplyRequested {
			// A server that shuts down waits until its last position is confirmed. It asks again at once after
			// each response, so the response is delayed a little.
			r.nextHeartbeat = time.Now().Add(linger)
			r.nextCheckpoint = time.Time{}
		}
		return nil
	}
	return errors.New("unknown replication message")
}

func (r *replication) Close() error {
	r.stopWatch()
	r.watching.Wait()
	r.disconnect()
	r.slot.pool.Close()
	return nil
}

func (r *replication) disconnect() {
	if r.conn == nil {
		return
	}

	ctx, cancel := context.WithTimeout(context.Background(), time.Second)
	defer cancel()
	_ = r.conn.Close(ctx) // it closes the socket in any case
}
