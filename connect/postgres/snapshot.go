package postgres

import (
	"context"
	"fmt"
	"slices"
	"time"

	"github.com/jackc/pglogrepl"

	"penstock/plugin"
)

const (
	// These bound the sizes of the cursor and of Again in a checkpoint, before base64.
	maxCursorBytes = 4 << 10
	maxAgainBytes  = 12 << 10

	// maxRunning is the length of Running above which ended transactions are removed before a checkpoint.
	maxRunning = 100

	// blockedRetryDelay is the delay before a blocked snapshot tries again.
	blockedRetryDelay = 100 * time.Millisecond
)

// progress is the snapshot's part of the checkpoint. Tables are copied in OID order.
type progress struct {
	// Began and Rows make the ids of the events. Began is in nanoseconds, because one spec can start the snapshots of
	// several copies of a server together.
	Began    int64  `json:"began"`
	Rows     uint64 `json:"rows,omitempty"`
	Finished bool   `json:"finished,omitempty"`

	// Running lists transactions that the stream may have passed but that queries cannot see yet, for example because their
	// commit is waiting for a synchronous standby.
	Running []uint32 `json:"running,omitempty"`
	cursor
}

// cursor is the snapshot's position in one table. All tables with a lower OID are complete.
type cursor struct {
	Table uint32   `json:"table,omitempty"`
	Index uint32   `json:"index,omitempty"`
	Key   []string `json:"key,omitempty"` // the columns of Index
	After key      `json:"after,omitempty"`
	AtEnd bool     `json:"at_end,omitempty"`

	// Again lists the keys of rows that must be read again, because an update that lacked a TOAST value may have moved them
	// into the range that the cursor has already passed.
	Again []key `json:"again,omitempty"`
}

// storable returns p as it should be stored in a checkpoint. If the cursor's key is too long, it is dropped, and a restart
// from that checkpoint copies the table from its beginning.
func (p *progress) storable() *progress {
	if p == nil || p.After.size() <= maxCursorBytes {
		return p
	}

	short := *p
	short.cursor = cursor{Table: p.Table}
	return &short
}

// snapshot puts the existing rows into the stream, one chunk at a time. Its methods do nothing on nil.
//
// The stream keeps running and sends every change. Each chunk is read in a short transaction, and is then held back until
// the stream has passed every transaction that the chunk saw. In the meantime, changes that the chunk did not see are
// applied to it, so each row is sent as it was at that point in the stream. As a result, a copy always holds a subset of
// the rows that the source had at one moment, and never violates a unique index.
type snapshot struct {
	*progress   // shared with the stream's checkpoint
	publication publication
	stream      *stream
	chunk       *chunk // nil unless one waits or is being sent
	limit       int    // the rows that the next chunk should have space for
	wasAgain    bool   // the last chunk had the rows of Again, so the cursor has the next turn
	againBytes  int
	nextAttempt time.Time
}

func openSnapshot(ctx context.Context, p publication, stream *stream) (*snapshot, error) {
	s := &snapshot{progress: stream.at.Snapshot, publication: p, stream: stream, limit: firstChunkRows}
	if s.progress == nil {
		running, err := s.runningTransactions(ctx)
		if err != nil {
			return nil, err
		}
		s.progress = &progress{Began: time.Now().UnixNano(), Running: running}
		stream.at.Snapshot = s.progress
	}

	s.setAgain(s.Again)
	plugin.SetGauge("snapshot_rows_sent", float64(s.Rows))
	if s.Finished {
		plugin.SetGauge("snapshot_tables_left", 0)
	}
	return s, nil
}

func (s *snapshot) active() bool { return s != nil && !s.Finished }

func (s *snapshot) setAgain(keys []key) {
	s.Again, s.againBytes = keys, 0
	for _, k := range keys {
		s.againBytes += k.size()
	}
}

// begin starts copying a table from its first row. Any rows that were already sent are sent again, which is harmless for a
// copy.
func (s *snapshot) begin(table uint32) {
	s.cursor = cursor{Table: table}
	s.chunk = nil
	s.againBytes = 0
	s.limit = firstChunkRows
}

// observe tells the snapshot about a change, and must be called before each change is sent. It reports whether the change
// updates a row that the snapshot might not have sent yet.
func (s *snapshot) observe(xid, table uint32, op string, before, after tuple) (early bool) {
	if !s.active() || table < s.Table {
		return false
	}

	if n := len(s.Running); n == 0 || s.Running[n-1] != xid {
		s.Running = append(s.Running, xid)
	}

	begun := s.After != nil || s.AtEnd || s.chunk != nil
	if table == s.Table && begun {
		s.follow(xid, op, before, after)
	}
	return op == opUpdate
}

// follow applies a change of the current table to the chunk and to Again.
func (s *snapshot) follow(xid uint32, op string, before, after tuple) {
	unseen := s.chunk != nil && !s.chunk.view.sees(xid)
	if op == opTruncate {
		if unseen {
			clear(s.chunk.rows)
		}
		return
	}

	from, to := before.key(s.Key, after), after.key(s.Key, before)
	if from == nil || to == nil || (unseen && !after.table.hasKey(s.Key)) {
		// The table's key has changed, so start the table over.
		s.begin(s.Table)
		return
	}

	moved, partial := !from.equal(to), after.partial()
	readAgain := partial && moved && (!s.AtEnd || slices.ContainsFunc(s.Again, from.equal))
	if unseen {
		// A complete change delivers or removes the row by itself. The chunk only needs to send the row after a partial
		// one.
		old, had := s.chunk.rows[from.String()]
		delete(s.chunk.rows, from.String())
		if had && partial && !moved {
			if row := after.completedBy(old); row.partial() { // a column was renamed
				readAgain = true
			} else {
				s.chunk.rows[to.String()] = row
			}
		}
	}

	if readAgain {
		s.Again = append(s.Again, to.clone())
		s.againBytes += to.size()
	}
	if s.againBytes > maxAgainBytes {
		s.begin(s.Table)
	}
}

// next queues the next row of the chunk, if the stream has reached the chunk's place.
func (s *snapshot) next(ctx context.Context) (queued bool, err error) {
	if !s.active() || s.chunk == nil || s.stream.transaction != nil || s.stream.at.LSN < s.chunk.place {
		return false, nil
	}

	c := s.chunk
	for ; len(c.keys) > 0; c.keys = c.keys[1:] {
		if row, ok := c.rows[c.keys[0].String()]; ok {
			return true, s.queue(ctx, row)
		}
	}

	s.chunk = nil
	if c.again > 0 {
		s.setAgain(s.Again[c.again:])
	} else {
		s.After = c.last
		s.AtEnd = c.last == nil
	}
	plugin.SetGauge("snapshot_rows_sent", float64(s.Rows))
	return false, nil
}

// queue adds a row of the current chunk to the stream as a snapshot event.
func (s *snapshot) queue(ctx context.Context, row tuple) error {
	c := s.chunk
	record, err := row.table.record(ctx, opInsert, pglogrepl.LSN(c.place), nil, row.data)
	if err != nil {
		return err
	}

	record.Event.Type = snapshotType
	s.stream.push(record, fmt.Sprintf("snapshot-%d-%d", s.Began, s.Rows+1), c.time, func() {
		if c.again == 0 {
			s.After = c.keys[0]
		}
		s.Rows++
		c.keys = c.keys[1:]
	})
	return nil
}

// due reports whether it is time for fetch.
func (s *snapshot) due() bool {
	return s.active() && s.chunk == nil && !s.stream.replaying && time.Now().After(s.nextAttempt)
}

// fetch reads the next chunk. If a lock, a running transaction or a missing publication blocks it, fetch schedules a retry.
// A publication that stays away ends the wait as a gap, when Read next compares it.
func (s *snapshot) fetch(ctx context.Context) error {
	if s.AtEnd && len(s.Again) == 0 {
		s.begin(s.Table + 1)
	}

	// Wait briefly for running transactions, because the stream is often slightly ahead of a synchronous standby's
	// response.
	for i := 0; i < 4 && len(s.Running) > 0; i++ {
		time.Sleep(time.Duration(i) * linger)
		if err := s.dropEnded(ctx); err != nil {
			return err
		}
	}

	err := errBlocked
	if len(s.Running) == 0 {
		err = s.readChunk(ctx)
	}
	if err == errBlocked || hasState(err, stateLocked) {
		s.nextAttempt = time.Now().Add(blockedRetryDelay)
		plugin.SetGauge("snapshot_blocked", 1)
		return nil
	}

	plugin.SetGauge("snapshot_blocked", 0)
	if err != nil {
		return fmt.Errorf("read the existing rows: %w", err)
	}
	return nil
}

// trim drops the ended transactions from Running once it exceeds maxRunning, to keep it short enough for a checkpoint.
func (s *snapshot) trim(ctx context.Context) error {
	if !s.active() || len(s.Running) <= maxRunning {
		return nil
	}
	return s.dropEnded(ctx)
}

func (s *snapshot) dropEnded(ctx context.Context) error {
	running, err := s.runningTransactions(ctx)
	if err != nil {
		return err
	}

	s.Running = slices.DeleteFunc(s.Running, func(xid uint32) bool { return !slices.Contains(running, xid) })
	return nil
}

// runningTransactions lists the transactions whose changes are not visible yet. It relies on each transaction holding the
// lock on its own ID until they are.
func (s *snapshot) runningTransactions(ctx context.Context) ([]uint32, error) {
	running, err := list[uint32](ctx, s.publication.pool, `SELECT transactionid::text::bigint FROM pg_locks
		WHERE locktype = 'transactionid' AND mode = 'ExclusiveLock' AND granted`)
	if err != nil {
		return nil, fmt.Errorf("list the running transactions: %w", err)
	}
	return running, nil
}
