package bucket

import (
	"cmp"
	"context"
	"errors"
	"io"

	"github.com/google/uuid"
)

// Replica is a follower's copy of the log. It receives only durable entries, and must hold no others.
type Replica interface {
	// Last returns the last entry's index and term, or zeros.
	Last() (index, term uint64)
	// Restore replaces all content with a state, and an empty log that ends at s.Base.
	Restore(s Snapshot, state io.Reader) error
	// Append adds the entries that follow Last. The state may already include them.
	Append(entries []Entry) error
}

// Follower copies the log into a Replica. It is not safe for concurrent use.
type Follower struct {
	bucket  *Bucket
	cluster uuid.UUID
	replica Replica
	at      Mark   // read up to here; the replica may be further
	epoch   uint64 // the highest of the objects read
	clock   activeNodeClock

	unwanted uint64 // see Shed; 0 if there is no request
	examined string // the key of the last catalog that was examined for such a request
}

// Follow returns a follower of the given cluster's log.
func (b *Bucket) Follow(cluster uuid.UUID, replica Replica) *Follower {
	return &Follower{bucket: b, cluster: cluster, replica: replica}
}

// CatchUp reads the head, and copies the log up to its Durable mark. It writes nothing to the bucket.
func (f *Follower) CatchUp(ctx context.Context) (Head, error) {
	h, err := f.bucket.existingHead(ctx)
	for err == nil {
		f.clock.observe(h)
		failed := f.readThrough(ctx, h)
		if !errors.Is(failed, ErrDamaged) {
			return h, failed
		}

		// A collection may have deleted the objects meanwhile.
		catalog := h.Catalog
		if h, err = f.bucket.existingHead(ctx); err == nil && h.Catalog == catalog {
			return h, failed
		}
	}
	return h, err
}

// Shed asks the next CatchUp to rid the replica of the entries up to index, by restoring it from the bucket's snapshot and reading
// the later entries again. That happens only if the bucket itself no longer has those entries, and each catalog is
// considered only once. An index of 0 asks for nothing.
func (f *Follower) Shed(index uint64) { f.unwanted = index }

// shed serves the request of Shed, if there is one.
func (f *Follower) shed(ctx context.Context, h Head) error {
	unwanted := f.unwanted
	f.unwanted = 0
	if unwanted == 0 || h.Catalog == f.examined {
		return nil
	}

	c, err := f.bucket.catalog(ctx, h)
	if err != nil {
		return err
	}
	f.examined = h.Catalog
	if c.Snapshot.Base < unwanted {
		return nil
	}

	// The replica is the last good copy if the bucket is damaged, so it goes only after every pack has been read once.
	if err := f.eachPack(ctx, c.packsAfter(c.Snapshot.Base), func([]Entry) error { return nil }); err != nil {
		f.bucket.logger.Warn("cannot read the log from the bucket again, so the local copy keeps its old payloads", "error", err)
		return context.Cause(ctx)
	}

	f.bucket.logger.Info("reading the log from the bucket again, to erase old payloads from the local copy", "first", c.Snapshot.Base+1)
	f.at, f.epoch = Mark{}, 0
	return f.restore(ctx, c)
}

func (f *Follower) readThrough(ctx context.Context, h Head) error {
	if h.ClusterID != f.cluster {
		return damaged("the head now belongs to cluster %x", h.ClusterID[:])
	}

	// If a take-over is near, it must not wait for a download. And the replica may be the last good copy of a bucket that was
	// rolled back.
	if last, _ := f.replica.Last(); h.Released || h.Durable.Index < last {
		f.unwanted = 0
	}
	if err := f.shed(ctx, h); err != nil {
		return err
	}

	if f.at.Number < h.Collected.Number || f.at.Index < h.Collected.Index {
		if err := f.readCatalog(ctx, h); err != nil {
			return err
		}
		f.at, f.epoch = h.Collected, 0
	}

	if err := f.readLog(ctx, h.Durable.Number); err != nil {
		return required(err)
	}
	if f.at.Index < h.Durable.Index {
		return damaged("the log ends at entry %d, but had reached %d", f.at.Index, h.Durable.Index)
	}
	return nil
}

// readLog reads the log objects up to the number last. It returns ErrNotFound at the first free number.
func (f *Follower) readLog(ctx context.Context, last uint64) error {
	first := f.at.Number + 1
	if last < first {
		return nil
	}

	objects := f.bucket.fetch(ctx, last-first+1, logObjectsAhead, func(i uint64) string { return logKey(first + i) })
	defer objects.close()

	for f.at.Number < last {
		run, end := f.nextRun(objects, last)
		if err := cmp.Or(f.take(run...), end); err != nil {
			return err
		}
	}
	return nil
}

// nextRun reads log objects until they would fill one. With an error, it also returns the objects before it.
func (f *Follower) nextRun(objects *fetcher, last uint64) ([]segment, error) {
	var run []segment
	for number, size := f.at.Number+1, 0; number <= last && size < objectBytes; number++ {
		s, err := f.nextSegment(objects, number)
		if err != nil {
			return run, err
		}

		run = append(run, s)
		size += fenceBytes
		for _, e := range s.entries {
			size += e.size()
		}
	}
	return run, nil
}

func (f *Follower) nextSegment(objects *fetcher, number uint64) (segment, error) {
	key, data, err := objects.next()
	if err != nil {
		return segment{}, err
	}

	s, err := decodeSegment(key, data)
	if err == nil && (s.cluster != f.cluster || s.number != number) {
		err = damaged("%s holds object %d of cluster %x", key, s.number, s.cluster[:])
	}
	return s, err
}

// take moves past the next log objects. The replica gets their entries together, because an fsync for each object
// would add seconds to a take-over on a slow disk.
func (f *Follower) take(run ...segment) error {
	var entries []Entry
	at, epoch := f.at, f.epoch
	for _, s := range run {
		// Skip objects of a lower epoch, which come after a fence and were never acknowledged.
		if s.epoch >= epoch && len(s.entries) > 0 {
			if first := s.entries[0].Index; first != at.Index+1 {
				return damaged("%s begins with entry %d, want %d", logKey(s.number), first, at.Index+1)
			}
			entries = append(entries, s.entries...)
			at.Index += uint64(len(s.entries))
		}

		at.Number = s.number
		epoch = max(epoch, s.epoch)
	}

	if err := f.deliver(entries); err != nil {
		return err
	}
	f.at, f.epoch = at, epoch
	return nil
}

// deliver appends the entries that the replica lacks.
func (f *Follower) deliver(entries []Entry) error {
	last, term := f.replica.Last()
	for i, e := range entries {
		switch {
		case e.Index == last && e.Term != term:
			return damaged("entry %d has term %d, but this node has applied it with term %d: was the bucket rolled back?", last, e.Term, term)
		case e.Index == last+1:
			return f.replica.Append(entries[i:])
		case e.Index > last:
			return damaged("entries %d to %d are missing", last+1, e.Index-1)
		}
	}
	return nil
}

// readCatalog brings the replica up to h.Collected from the snapshot and the packs.
func (f *Follower) readCatalog(ctx context.Context, h Head) error {
	last, _ := f.replica.Last()
	if last >= h.Collected.Index {
		return nil
	}

	c, err := f.bucket.catalog(ctx, h)
	if err != nil {
		return err
	}
	if last < c.Snapshot.Base {
		if err := f.restore(ctx, c); err != nil {
			return err
		}
	}

	return f.eachPack(ctx, c.packsAfter(last), f.deliver)
}

// eachPack downloads and decodes packs, and calls visit with the entries of each.
func (f *Follower) eachPack(ctx context.Context, needed []part, visit func([]Entry) error) error {
	packs := f.bucket.fetchParts(ctx, needed)
	defer packs.close()

	for range needed {
		s, err := f.nextSegment(packs, 0)
		if err != nil {
			return required(err)
		}
		if err := visit(s.entries); err != nil {
			return err
		}
	}
	return nil
}

func (f *Follower) restore(ctx context.Context, c catalog) error {
	state := &stateReader{parts: f.bucket.fetchParts(ctx, c.State)}
	defer state.parts.close()

	err := f.replica.Restore(c.Snapshot, state)
	if err != nil && state.err != nil && state.err != io.EOF {
		return state.err // the replica need not wrap the errors of its reader
	}
	return err
}
