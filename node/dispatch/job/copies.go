package job

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"hash/maphash"
	"maps"
	"slices"
	"sync/atomic"

	"golang.org/x/sync/semaphore"

	"penstock/emit"
	"penstock/event"
	"penstock/fsm"
	"penstock/internal/delivery"
	"penstock/node/storage/logread"
)

const (
	// maxDiscardedCopies limits the messages that a discardedCopies remembers. When it is full, it forgets the older half.
	maxDiscardedCopies = 1 << 18
	// cachedEmitters is the number of emitters whose discardedCopies a Service keeps between two reads.
	cachedEmitters = 4
)

// errStillSearching says that the time ran out during a search for discarded copies, which the next read will continue.
var errStillSearching = errors.New("the search for discarded copies is not finished")

// fate says whether an emitter has discarded an event, or a later copy of it.
type fate int

const (
	notDiscarded fate = iota
	wasDiscarded
	copiesUnknown // too many copies were discarded, or the log has lost some
)

// discardedCopies finds the events that an emitter has discarded in the form of a later copy, which a replay or a move has made.
// The state marks only that copy, and only the log says which message it is. So this reads each discarded event once, beginning
// after the first event that it is asked about.
//
// It outlives a read, because a dry run may need several requests to get through a large purge. It is safe for concurrent use.
type discardedCopies struct {
	service *Service
	ref     delivery.EmitterRef
	emitter string
	seed    maphash.Seed

	progress atomic.Uint64       // grows with each event that is read
	lock     *semaphore.Weighted // guards the rest, and lets a waiter give up

	// While the emitter's count of discards equals discards, all those after coveredAfter have been read.
	discards, coveredAfter uint64
	read                   map[uint64]*fsm.DiscardBlock // by First
	hint                   logread.Cursor

	lastCopy  map[uint64]uint64 // the sequence number of the last discarded copy, by the hash of what it is a copy of
	unknownTo uint64            // discarded copies up to this sequence number may be missing from lastCopy
}

// discardedCopiesOf returns what is known about the discarded copies of an emitter.
func (s *Service) discardedCopiesOf(e *fsm.EmitterInfo) *discardedCopies {
	if known, ok := s.copies.Get(e.EmitterRef); ok {
		return known
	}

	c := &discardedCopies{
		service:  s,
		ref:      e.EmitterRef,
		emitter:  e.Emitter,
		seed:     maphash.MakeSeed(),
		lock:     semaphore.NewWeighted(1),
		read:     map[uint64]*fsm.DiscardBlock{},
		lastCopy: map[uint64]uint64{},
	}
	s.copies.Add(e.EmitterRef, c)
	return c
}

// fateOf reports whether the emitter has discarded a later copy of the event. A nil receiver knows of none.
func (c *discardedCopies) fateOf(ctx context.Context, d *emit.Delivery) (fate, error) {
	if c == nil {
		return notDiscarded, nil
	}

	before := c.progress.Load()
	result, err := c.lookUp(ctx, d)
	switch {
	case err == nil:
		return result, nil
	case ctx.Err() != nil && c.progress.Load() > before:
		return 0, fmt.Errorf("%w: %w", errStillSearching, err)
	default:
		return 0, fmt.Errorf("search for discarded copies: %w", err)
	}
}

func (c *discardedCopies) lookUp(ctx context.Context, d *emit.Delivery) (fate, error) {
	discards := c.service.deps.Machine.DiscardCount(c.ref)
	if discards == 0 {
		return notDiscarded, nil
	}

	if err := c.lock.Acquire(ctx, 1); err != nil {
		return 0, err
	}
	defer c.lock.Release(1)

	if discards != c.discards || d.Seq < c.coveredAfter {
		if err := c.readAfter(ctx, d.Seq); err != nil {
			return 0, err
		}
		c.discards, c.coveredAfter = discards, d.Seq
	}

	switch {
	case c.lastCopyOf(d) > d.Seq:
		return wasDiscarded, nil
	case c.unknownTo > d.Seq:
		return copiesUnknown, nil
	default:
		return notDiscarded, nil
	}
}

// lastCopyOf returns the sequence number of the last discarded copy of an event's message, or 0.
func (c *discardedCopies) lastCopyOf(d *emit.Delivery) uint64 {
	if len(c.lastCopy) == 0 {
		return 0
	}

	id, copied := d.Event.Extension(event.ExtensionMessageID)
	if !copied {
		id = c.service.deps.Machine.MessageID(d.Position)
	}
	return max(c.lastCopy[maphash.String(c.seed, id)], c.lastCopy[maphash.Comparable(c.seed, d.Seq)])
}

// readAfter reads the discarded events after a sequence number that it hasn't read yet.
func (c *discardedCopies) readAfter(ctx context.Context, after uint64) error {
	machine := c.service.deps.Machine
	oldest := machine.SeqFrom(c.ref.ChannelIndex, machine.HorizonOf(c.ref.ChannelIndex))
	maps.DeleteFunc(c.read, func(_ uint64, b *fsm.DiscardBlock) bool { return b.Last() < min(oldest, after) })

	for _, marked := range machine.DiscardBlocks(c.ref, after+1) {
		read := c.read[marked.First]
		if read == nil {
			read = &fsm.DiscardBlock{First: marked.First}
			c.read[marked.First] = read
		}
		if *read == marked {
			continue
		}

		for seq := max(marked.First, after+1); seq <= marked.Last(); seq++ {
			if !marked.Has(seq) || read.Has(seq) {
				continue
			}
			if err := c.readRun(ctx, seq, &marked, read); err != nil {
				return err
			}
		}
	}
	return nil
}

// readRun reads the event first, and goes on for as long as the next one is marked and unread too.
func (c *discardedCopies) readRun(ctx context.Context, first uint64, marked, read *fsm.DiscardBlock) error {
	machine := c.service.deps.Machine
	applied, _ := machine.Applied()

	var failed error
	err := c.service.history.Numbered(ctx, c.ref.ChannelIndex, first, applied, &c.hint, func(n logread.Numbered) bool {
		if failed = c.note(n); failed != nil {
			return false
		}
		read.Add(n.Seq)
		c.progress.Add(1)
		return marked.Has(n.Seq+1) && !read.Has(n.Seq+1)
	})
	if read.Has(first) || ctx.Err() != nil {
		return ctx.Err()
	}

	err = cmp.Or(failed, err, errors.New("the log ends before it"))
	resume := machine.SeqFrom(c.ref.ChannelIndex, c.service.readableFrom(c.ref.ChannelIndex, err))
	if resume <= first {
		return fmt.Errorf("read sequence number %d: %w", first, err)
	}

	// The events before a deleted copy are deleted too, but those before a lost one may still be there.
	if errors.As(err, new(*logread.LostError)) {
		c.unknownTo = max(c.unknownTo, resume-1)
	}
	for seq := first; seq < resume && marked.Has(seq); seq++ {
		read.Add(seq)
	}
	return nil
}

// note remembers a discarded event if it is a copy for this emitter. A purge also marks copies for other emitters, as long as
// they await their verdict.
func (c *discardedCopies) note(n logread.Numbered) error {
	// If the event was erased, the log may still have its content.
	if n.Erased() {
		var err error
		n.Item, err = c.service.history.At(c.ref.ChannelIndex, n.Position())
		if errors.As(err, new(*logread.GoneError)) {
			return nil
		}
		if err != nil {
			return err
		}
	}

	e, err := n.Event()
	if err != nil {
		return err
	}
	if _, copied := e.Extension(event.ExtensionCopy); !copied || !e.Addressees().Includes(c.emitter) {
		return nil
	}

	// A copy with new ids has no message id of an original, but it names the event from which it was made.
	if id, ok := e.Extension(event.ExtensionMessageID); ok {
		c.remember(maphash.String(c.seed, id), n.Seq)
	} else if original := e.ReplayOf(); original != 0 {
		c.remember(maphash.Comparable(c.seed, original), n.Seq)
	}
	return nil
}

func (c *discardedCopies) remember(key, seq uint64) {
	c.lastCopy[key] = max(c.lastCopy[key], seq)
	if len(c.lastCopy) <= cmp.Or(c.service.deps.DiscardedCopies, maxDiscardedCopies) {
		return
	}

	// Keep the latest copies, so that a range which begins late enough is always judged in full.
	seqs := slices.Sorted(maps.Values(c.lastCopy))
	middle := seqs[(len(seqs)-1)/2]
	maps.DeleteFunc(c.lastCopy, func(_, seq uint64) bool { return seq <= middle })
	c.unknownTo = max(c.unknownTo, middle)
}
