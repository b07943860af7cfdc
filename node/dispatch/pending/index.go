package pending

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"hash/maphash"
	"maps"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"golang.org/x/sync/semaphore"

	"penstock/cluster/peer"
	"penstock/emit"
	"penstock/fsm"
	"penstock/internal/delivery"
	"penstock/internal/loop"
)

const (
	// maxIndexed and maxIndexedOnNode limit the entries of one index, and of all together. An entry takes 8 bytes, and
	// about a quarter more as spare capacity. Events that are due count too, so a large backlog can reach these limits.
	maxIndexed       = 1 << 23
	maxIndexedOnNode = 1 << 24
	// ownIndexed is how many entries an index may have even when other emitters have used up the node's limit.
	ownIndexed = 1 << 14

	// indexInterval is the least time between two passes over the emitters, unless one is behind.
	indexInterval = time.Second
	// indexTurn is how long one emitter may read before the next one has its turn.
	indexTurn = 100 * time.Millisecond
	// pruneInterval limits how often a full index is searched for entries to drop.
	pruneInterval = 10 * time.Second
)

var errIndexFull = errors.New("too many events are pending to look one up by its id")

// index finds an emitter's pending events and open poison by their source and id. The owner builds it from the log, and keeps it in memory.
//
// It follows the log apart from the emitter's own reader, which stops while the destination has a backlog. A producer must
// be able to cancel a new event then too.
type index struct {
	lock *semaphore.Weighted // guards all other fields; waiting for it ends with a context

	next    uint64 // every such event below it has an entry
	buckets map[uint8][]indexEntry
	size    int
	pruned  time.Time
	dropped bool // Its entries no longer count towards the node's limit.
}

// indexEntry holds 32 bits of the hash of an event's source and id, and 8 more bits choose its bucket. The index spans
// less than 2^32 events, so the lower half of a sequence number is enough.
// An entry may outlive its event, and hashes collide, so a match is only a hint.
type indexEntry struct{ hash, seq uint32 }

var indexSeed = maphash.MakeSeed()

func hashOf(source, id string) (bucket uint8, hash uint32) {
	sum := maphash.Comparable(indexSeed, [2]string{source, id})
	return uint8(sum >> 32), uint32(sum)
}

func (x *index) seqOf(entry indexEntry) uint64 { return x.next - uint64(uint32(x.next)-entry.seq) }

// indexes holds the index of each emitter with a delay that this node owns. The zero value is empty.
type indexes struct {
	entries atomic.Int64 // in all of them

	mu        sync.Mutex
	byEmitter map[delivery.EmitterRef]*index
}

// acquire returns an emitter's index with its lock held.
func (all *indexes) acquire(ctx context.Context, ref delivery.EmitterRef) (*index, error) {
	for {
		all.mu.Lock()
		if all.byEmitter == nil {
			all.byEmitter = map[delivery.EmitterRef]*index{}
		}
		x := all.byEmitter[ref]
		if x == nil {
			x = &index{lock: semaphore.NewWeighted(1), next: 1, buckets: map[uint8][]indexEntry{}}
			all.byEmitter[ref] = x
		}
		all.mu.Unlock()

		if err := x.lock.Acquire(ctx, 1); err != nil {
			return nil, fmt.Errorf("wait for the index of pending events: %w", err)
		}
		if !x.dropped {
			return x, nil
		}
		x.lock.Release(1)
	}
}

// keepOnly drops the indexes of all other emitters, unless a lookup is using them.
func (all *indexes) keepOnly(wanted map[delivery.EmitterRef]bool) {
	all.mu.Lock()
	defer all.mu.Unlock()

	maps.DeleteFunc(all.byEmitter, func(ref delivery.EmitterRef, x *index) bool {
		if wanted[ref] || !x.lock.TryAcquire(1) {
			return false
		}
		defer x.lock.Release(1)

		x.dropped = true
		all.entries.Add(-int64(x.size))
		return true
	})
}

// Run keeps the indexes up to date until ctx ends, so that a lookup has to read only the latest events. It also frees
// the windows of abandoned lists.
func (s *Service) Run(ctx context.Context) {
	failures := loop.Failures{Log: s.deps.Logger, Action: "index the pending events, which producers need to cancel them"}
	for range loop.Changes(ctx, indexInterval, time.Minute, s.deps.Machine.Changed) {
		s.windows.expire()

		for behind := true; behind && ctx.Err() == nil; {
			var err error
			behind, err = s.updateIndexes(ctx)
			failures.Note(ctx, err)
		}
	}
}

// updateIndexes gives each emitter one turn, and reports whether any of them needs another.
func (s *Service) updateIndexes(ctx context.Context) (behind bool, firstErr error) {
	wanted := map[delivery.EmitterRef]bool{}
	defer s.indexes.keepOnly(wanted)

	for _, e := range s.indexedEmitters() {
		wanted[e.EmitterRef] = true

		x, err := s.indexes.acquire(ctx, e.EmitterRef)
		if err != nil {
			return false, err
		}
		done, err := s.update(ctx, x, &e, time.Now().Add(indexTurn))
		x.lock.Release(1)

		if err != nil {
			firstErr = cmp.Or(firstErr, fmt.Errorf("emitter %s/%s: %w", e.Channel, e.Emitter, err))
			continue
		}
		behind = behind || !done
	}
	return behind, firstErr
}

// indexedEmitters returns the emitters of this node at which a producer has something to cancel.
func (s *Service) indexedEmitters() []fsm.EmitterInfo {
	return slices.DeleteFunc(s.deps.Machine.EmittersWithCancellable(), func(e fsm.EmitterInfo) bool { return e.Owner != s.deps.NodeID })
}

// update adds events to an index until it is complete or stopAt has passed. done means that it has all events that e knows
// of.
func (s *Service) update(ctx context.Context, x *index, e *fsm.EmitterInfo, stopAt time.Time) (done bool, _ error) {
	// Entries of resolved events are dropped together, once they are a good part of the index.
	cancellable := int(e.Pending + e.Poison)
	manyStale := x.size > cancellable+cancellable/4+1024
	if manyStale || (s.isFull(x) && time.Since(x.pruned) >= pruneInterval) {
		s.prune(x, e.EmitterRef)
	}
	if x.next >= e.NextSeq {
		return true, nil
	}
	if s.isFull(x) || x.next > e.LowWater+fsm.Window {
		return false, errIndexFull
	}

	last := min(e.NextSeq-1, e.LowWater+fsm.Window)
	next, err := s.visitCancellable(ctx, e, x.next, last, func(d *emit.Delivery, _ bool) bool {
		bucket, hash := hashOf(d.Event.Source, d.Event.ID)
		x.buckets[bucket] = append(x.buckets[bucket], indexEntry{hash: hash, seq: uint32(d.Seq)})
		x.size++
		s.indexes.entries.Add(1)

		return !s.isFull(x) && time.Now().Before(stopAt)
	})
	x.next = next
	return x.next >= e.NextSeq, err
}

func (s *Service) isFull(x *index) bool {
	if x.size < ownIndexed {
		return false
	}
	return x.size >= maxIndexed || s.indexes.entries.Load() >= maxIndexedOnNode
}

// prune drops the entries of events that are neither pending nor poison any more.
func (s *Service) prune(x *index, ref delivery.EmitterRef) {
	size := 0
	for bucket, entries := range x.buckets {
		entries = slices.DeleteFunc(entries, func(entry indexEntry) bool {
			_, cancellable := s.deps.Machine.CancellableRange(ref, x.seqOf(entry), x.seqOf(entry))
			return !cancellable
		})
		x.buckets[bucket] = slices.Clone(entries)
		size += len(entries)
	}

	s.indexes.entries.Add(int64(size - x.size))
	x.size = size
	x.pruned = time.Now()
}

// lookUp returns the sequence numbers of the indexed events that may have this source and id, ascending. If the index
// lacks some events, it returns those that it has found together with an error.
func (s *Service) lookUp(ctx context.Context, e *fsm.EmitterInfo, source, id string) ([]uint64, error) {
	x, err := s.indexes.acquire(ctx, e.EmitterRef)
	if err != nil {
		return nil, err
	}
	defer x.lock.Release(1)

	// A new owner may not have read all pending events yet. Its progress stays if the request's time runs out.
	done, err := s.update(ctx, x, e, time.Now().Add(peer.TimeLeft(ctx)/2))
	if err == nil && !done {
		// Cancelling now would only make the repeated request say that the event is not pending.
		return nil, errors.New("the emitter's new owner is still reading the pending events")
	}

	var seqs []uint64
	bucket, hash := hashOf(source, id)
	for _, entry := range x.buckets[bucket] {
		if entry.hash == hash {
			seqs = append(seqs, x.seqOf(entry))
		}
	}
	return seqs, err
}
