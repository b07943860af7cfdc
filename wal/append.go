package wal

import (
	"fmt"
	"time"

	"github.com/hashicorp/raft"

	"penstock/internal/chaos"
)

// A power cut during a write can leave any mixture of old and new sectors. Appending must make sure that this never harms
// an acknowledged entry, and that the next start can tell such a torn write, which it may cut off, from damage, which it
// must not (I10). Three rules provide that:
//
//   - Entries are written in batches of whole 4 KiB blocks, and a batch never shares a block with an earlier one. Packing
//     entries tightly would save space, but each append would then rewrite a block that holds acknowledged entries.
//   - The durable index advances only after the batch's fsync has succeeded, and nothing above it may be acknowledged (I1).
//     A failed fsync stops the log instead of being retried, because the kernel may already have dropped the data (I11).
//   - At most one batch is unsynced, because every writer first waits for the previous fsync (see begin). With two, a power
//     cut could keep the second and lose the first, and that gap would look like damage.
//
// So only the last batch can be torn, and if it is, this node has never acknowledged it.
//
// There are two ways to append. StoreLogs returns after the fsync, which is what a follower needs before it responds.
// AppendLogs returns after the write and leaves the fsync to the flush goroutine, so that a leader can send the entries in
// the meantime. cluster/hraft/logstore.go explains why that is safe.

// StoreLog implements raft.LogStore.
func (l *Log) StoreLog(e *raft.Log) error { return l.StoreLogs([]*raft.Log{e}) }

// StoreLogs appends entries and returns when they are durable (I1). The first
// index must be LastIndex+1, even on an empty log; only Reset can skip indexes.
// Entries that exceed one segment are written as several batches. A crash
// between two batches leaves a prefix, which Raft allows.
//
// The tail cache keeps Data and Extensions, so the caller must not modify them.
func (l *Log) StoreLogs(logs []*raft.Log) error { return l.put(logs, l.storeBatch) }

// put validates the entries and stores them. It uses write for the last batch.
func (l *Log) put(logs []*raft.Log, write func(*segment, []*raft.Log) error) error {
	if err := l.begin(); err != nil {
		return err
	}
	defer l.end()

	if err := l.checkAppendable(); err != nil {
		return err
	}

	// Only Reset may skip indexes, even in an empty log. After a gap, a leader would have no term for the entry before it,
	// and would send the next follower the same snapshot forever.
	//
	// Only the holder of the writer's turn (see begin) changes last, so it can be read without mu.
	for i, e := range logs {
		if want := l.mu.last + 1 + uint64(i); e.Index != want {
			return fmt.Errorf("%w: got index %d, want %d", ErrNotContiguous, e.Index, want)
		}
		if err := checkEntry(e); err != nil {
			return err
		}
	}

	return l.store(logs, write)
}

// store splits validated entries into batches, and makes each batch durable before it writes the next. It uses write for
// the last one. The caller must hold the writer's turn.
func (l *Log) store(logs []*raft.Log, write func(*segment, []*raft.Log) error) error {
	for len(logs) > 0 {
		tail := l.tail()
		n, blocks := l.fit(tail, logs)
		if blocks > tail.blocks-tail.end || l.outlivesTail(tail, logs[0]) {
			if err := l.roll(blocks); err != nil {
				return err
			}
			tail = l.tail()
		}

		n = l.withinSpan(tail, logs[:n])

		// Only the last batch may be left unsynced, so the earlier ones are always stored with an fsync.
		batch := l.storeBatch
		if n == len(logs) {
			batch = write
		}
		if err := batch(tail, logs[:n]); err != nil {
			return err
		}

		logs = logs[n:]
	}
	return nil
}

// tail returns the segment being written to. The caller must hold the writer's turn. The lock is still needed, because
// SetFloor may trim the front of the slice concurrently.
func (l *Log) tail() *segment {
	l.mu.RLock()
	defer l.mu.RUnlock()
	return l.mu.segs[len(l.mu.segs)-1]
}

// fit returns the number of entries and blocks in the next batch. It takes all entries if a fresh segment can hold
// them.
func (l *Log) fit(tail *segment, logs []*raft.Log) (n int, blocks uint32) {
	space := max(l.cfg.blocks()-1, tail.blocks-tail.end)

	// Always take the first entry. If it is too large for a normal segment, it gets one of its own.
	total := entryBytes(logs[0])
	for n = 1; n < len(logs); n++ {
		next := total + entryBytes(logs[n])
		if blocksFor(next) > space {
			break
		}
		total = next
	}

	return n, blocksFor(total)
}

// storeBatch writes and syncs one batch, which must fit into tail. The in-memory state changes only after the sync has
// succeeded.
func (l *Log) storeBatch(tail *segment, logs []*raft.Log) error {
	raw, offsets := l.writer.enc.encode(&tail.segmentHeader, tail.end, logs)

	// The first batch of a segment counts as durable only once the mark is written too, so wait for both.
	marked := l.markRolled()
	err := l.guard("append", func() error {
		if err := l.writeBatch(tail, raw); err != nil {
			return err
		}
		return l.syncBatch(tail)
	})
	if merr := <-marked; err == nil {
		err = merr
	}
	if err != nil {
		return err
	}
	chaos.Point("wal.after_fsync")

	l.mu.Lock()
	l.publishLocked(tail, raw, offsets, logs)
	l.setDurableLocked()
	l.mu.Unlock()

	l.appended()
	return nil
}

func (l *Log) writeBatch(tail *segment, raw []byte) error {
	_, err := tail.file.WriteAt(raw, int64(tail.end)*blockSize)
	return err
}

// syncBatch makes the writes to a segment durable.
func (l *Log) syncBatch(seg *segment) error {
	chaos.Point("wal.before_fsync")
	began := time.Now()
	err := seg.file.Sync()
	took := time.Since(began)
	l.metrics.fsync.Observe(took.Seconds())
	l.fsyncs.add(took)
	return err
}

// publishLocked makes a batch that was written readable. Log.mu must be held
// for writing.
func (l *Log) publishLocked(tail *segment, raw []byte, offsets []uint32, logs []*raft.Log) {
	l.metrics.appended.Add(float64(len(raw)))

	last := logs[len(logs)-1]
	tail.appendLocked(offsets)
	tail.end += uint32(len(raw) / blockSize)
	l.mu.last, l.mu.lastTerm = last.Index, last.Term

	for _, e := range logs {
		l.mu.cache.add(e)
	}
}

// roll starts the next segment, with space for at least the given number of blocks. openSegment syncs the directory, so
// a power cut can't lose the new file's name after an entry in it has been acknowledged.
func (l *Log) roll(blocks uint32) error {
	chaos.Point("wal.before_segment")
	seg, err := l.openSegment(kindRoll, l.mu.last+1, l.mu.lastTerm, l.tailOrPrev(), blocks)
	if err != nil {
		return err
	}

	l.install(seg, nil)
	l.writer.rolled = true
	return nil
}

// markRolled starts writing the mark if the next batch is the first of its segment. The mark is a small file that records
// how far the log is durable. It must name a segment before any entry in it is acknowledged, or the loss of the segment's
// file would go unnoticed. The two syncs run concurrently, so this adds almost no latency. If no mark is needed, the channel
// yields nil immediately.
func (l *Log) markRolled() <-chan error {
	if !l.writer.rolled {
		return noError
	}

	l.writer.rolled = false
	return l.markAsync()
}

// markAsync writes the mark in a goroutine of its own.
func (l *Log) markAsync() <-chan error {
	done := make(chan error, 1)
	go func() {
		_, err := l.markNow(false)
		done <- err
		l.hurry()
	}()

	return done
}

// noError is a closed channel, so every receive yields nil immediately.
var noError = func() <-chan error {
	c := make(chan error)
	close(c)
	return c
}()

// AppendLogs is like StoreLogs, but leaves the last fsync to a background goroutine. The entries are readable when it
// returns. The caller must call WaitDurable before it acknowledges them (I1). Every later write waits for that fsync.
func (l *Log) AppendLogs(logs []*raft.Log) error { return l.put(logs, l.appendBatch) }

// flushJob is a batch that was written and is to be synced.
type flushJob struct {
	seg    *segment
	rolled bool // the batch is the first in seg, so the mark does not name seg yet
}

// appendBatch writes one batch, which must fit into tail, and leaves the fsync to the flusher. The caller must hold the
// writer's turn, and all earlier batches must be durable.
func (l *Log) appendBatch(tail *segment, logs []*raft.Log) error {
	raw, offsets := l.writer.enc.encode(&tail.segmentHeader, tail.end, logs)
	if err := l.guard("append", func() error { return l.writeBatch(tail, raw) }); err != nil {
		return err
	}

	// Set unsynced before the entries become readable, so that whoever sees them also sees that an fsync is outstanding.
	// The value is at least 1, because 0 means that everything is durable.
	l.unsynced.Store(max(1, int64(time.Since(l.epoch))))
	l.mu.Lock()
	l.publishLocked(tail, raw, offsets, logs)
	l.mu.Unlock()

	job := flushJob{seg: tail, rolled: l.writer.rolled}
	l.writer.rolled = false

	// This cannot block, because begin waited for the previous job to finish.
	l.flushes <- job
	return nil
}

// flush syncs the writes of AppendLogs. Open starts this goroutine. Close stops it after the last sync. It blocks
// on the disk, within the stall limit.
func (l *Log) flush() {
	defer l.loops.Done()
	for {
		select {
		case job := <-l.flushes:
			if l.flushBatch(job) != nil {
				return // the fuse has reported the error
			}
		case <-l.closed:
			return
		case <-l.fuse.blown:
			return
		}
	}
}

func (l *Log) flushBatch(job flushJob) error {
	marked := noError
	if job.rolled {
		marked = l.markAsync()
	}

	err := l.guard("append", func() error { return l.syncBatch(job.seg) })
	if merr := <-marked; err == nil {
		err = merr
	}
	if err != nil {
		return err
	}
	chaos.Point("wal.after_fsync")

	l.mu.Lock()
	l.setDurableLocked() // writers wait for this sync, so the batch is still the last one
	l.mu.Unlock()

	l.appended()
	return nil
}

// setDurableLocked records that all entries are durable. Log.mu must be held
// for writing.
func (l *Log) setDurableLocked() {
	l.mu.durable, l.mu.durableTerm = l.mu.last, l.mu.lastTerm
	l.mu.durableEnd = l.mu.segs[len(l.mu.segs)-1].end
	l.durable.Store(l.mu.durable)
	l.unsynced.Store(0)

	if l.mu.synced != nil {
		close(l.mu.synced)
		l.mu.synced = nil
	}
}

// syncedLocked returns a channel that the next setDurableLocked closes. Log.mu
// must be held for writing.
func (l *Log) syncedLocked() <-chan struct{} {
	if l.mu.synced == nil {
		l.mu.synced = make(chan struct{})
	}
	return l.mu.synced
}

// Durable returns the last index that survives a power cut. It is below
// LastIndex only during the fsync that follows AppendLogs.
func (l *Log) Durable() uint64 { return l.durable.Load() }

// WaitDurable waits until the entry at index is durable. The entry must be in
// the log. It fails if the log fails, stalls or is closed, and returns
// ErrInterrupted if done is closed.
func (l *Log) WaitDurable(index uint64, done <-chan struct{}) error {
	for l.durable.Load() < index {
		// Read the index and take the channel under one lock, so that an fsync that ends in between is not missed.
		l.mu.Lock()
		durable, last, synced := l.mu.durable, l.mu.last, l.syncedLocked()
		l.mu.Unlock()

		if durable >= index {
			return nil
		}
		if index > last {
			return fmt.Errorf("%w: entry %d is not in the log, which ends at %d", ErrNotContiguous, index, last)
		}

		select {
		case <-synced:
		case <-done:
			return ErrInterrupted
		case <-l.fuse.blown:
			if l.durable.Load() < index { // the entry may have been synced before the failure
				return l.fuse.check()
			}
		case <-l.closed:
			if l.durable.Load() < index {
				return ErrClosed
			}
		}
	}

	return nil
}

// Unsynced returns how long the entries from AppendLogs have waited for their
// fsync, or 0 if all entries are durable.
func (l *Log) Unsynced() time.Duration {
	since := l.unsynced.Load()
	if since == 0 {
		return 0
	}
	return max(1, time.Since(l.epoch)-time.Duration(since))
}

// drain waits until all entries are durable. The caller must hold the writer's turn, so that none are added.
func (l *Log) drain() error {
	if l.unsynced.Load() == 0 {
		return nil
	}

	for {
		l.mu.Lock()
		done, synced := l.mu.durable == l.mu.last, l.syncedLocked()
		l.mu.Unlock()
		if done {
			return nil
		}

		select {
		case <-synced:
		case <-l.fuse.blown:
			return l.fuse.check()
		}
	}
}
