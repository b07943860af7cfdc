package postgres

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"time"

	"github.com/jackc/pglogrepl"

	"penstock/plugin"
)

const stateShuttingDown = "57P03"

var errShuttingDown = errors.New("the source has closed its connection, because the server began to shut down")

// watch confirms the acknowledged changes, updates the gauges and keeps the connection alive until ctx ends, because the
// node may not call Read for hours. If the server starts to shut down, watch closes the connection, since the server would
// otherwise wait until all changes have been read.
func (r *replication) watch(ctx context.Context) {
	for {
		select {
		case <-ctx.Done():
			return
		case <-time.After(min(r.heartbeat, time.Second)):
		}

		attempt, cancel := context.WithTimeout(ctx, connectTimeout)
		_, err := r.slot.inspect(attempt) // Read reports all errors

		r.mu.Lock()
		if hasState(err, stateShuttingDown) {
			r.release(errShuttingDown)
		} else if !r.conn.IsClosed() {
			_ = r.confirm(attempt, false)
		}
		r.mu.Unlock()
		cancel()
	}
}

// sendHeartbeat asks for the server's position if that is due. The response moves the slot past the WAL of other tables and
// databases.
func (r *replication) sendHeartbeat(ctx context.Context) error {
	if time.Now().Before(r.nextHeartbeat) {
		return nil
	}
	r.nextHeartbeat = time.Now().Add(r.heartbeat)

	r.mu.Lock()
	defer r.mu.Unlock()
	return r.confirm(ctx, true)
}

// confirm lets the server forget the acknowledged changes. The caller must hold r.mu.
//
// The same message would release the commits that wait for a synchronous standby, and the setting can change at any time. So
// confirm reads the setting each time, and after it has chosen the position. All commits up to that position are then older
// than a setting that leaves the source out.
func (r *replication) confirm(ctx context.Context, wantReply bool) error {
	acked := pglogrepl.LSN(r.acked.Load())

	standbys, err := readSynchronousStandbys(ctx, r.slot.pool)
	if err != nil {
		return r.sendStatus(ctx, noPosition, wantReply) // Read reports the error when it next compares the publication.
	}
	if err := standbys.refusal(); err != nil {
		r.release(err)
		return err
	}

	if err := r.sendStatus(ctx, acked, wantReply); err != nil || standbys.setting == "" {
		return err
	}

	// Some of those commits may still be waiting for a real standby. If the setting came to match the source, the server
	// would count this position for them, so take it back. The slot keeps it.
	return r.sendStatus(ctx, noPosition, false)
}

// noPosition keeps the connection alive, and confirms nothing. The server never picks a standby that has no position.
const noPosition pglogrepl.LSN = 0

func (r *replication) sendStatus(ctx context.Context, position pglogrepl.LSN, wantReply bool) error {
	status := pglogrepl.StandbyStatusUpdate{WALWritePosition: position, ReplyRequested: wantReply}
	if err := pglogrepl.SendStandbyStatusUpdate(ctx, r.conn, status); err != nil {
		return fmt.Errorf("confirm %s: %w", position, err)
	}
	return nil
}

// release closes the connection, and leaves the reason for Read. The caller must hold r.mu.
func (r *replication) release(reason error) {
	r.released.CompareAndSwap(nil, &reason)
	_ = r.conn.Conn().Close()
}

// Ack records the committed position. It leaves sending it to watch and the heartbeat, because Read may be blocked on the
// connection.
func (r *replication) Ack(_ context.Context, req *plugin.AckRequest) error {
	// This position must not be confirmed, because it was returned before the server's history had been compared with ours.
	if bytes.Equal(req.Checkpoint, r.withoutSnapshot) {
		return nil
	}

	at, err := decodeCheckpoint(req.Checkpoint)
	if err != nil {
		return err
	}

	r.acked.Store(at.LSN)
	return nil
}
