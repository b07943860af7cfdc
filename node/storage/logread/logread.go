// Package logread reads committed events from this node's log, for tail, search, explain and the emitters.
//
// It returns exactly the events that the state machine accepted, each once and at its original position, even
// if it was carried or preserved since (docs/internals/design/retention.md#carrying). A scan reads only the entries that hold events of its
// channel, and never beyond the applied index. The package keeps a size-limited cache of decoded entries, writes
// nothing, and does no authorization.
package logread

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"sync/atomic"
	"time"

	"github.com/hashicorp/raft"

	"penstock/event"
	"penstock/fsm"
	"penstock/fsm/command"
	"penstock/internal/limit/cores"
	"penstock/internal/limit/semaphore"
)

// Log provides the raw log entries.
type Log interface {
	GetLog(index uint64, out *raft.Log) error
	FirstIndex() (uint64, error)
}

// State is the part of fsm.Machine that a Reader uses.
type State interface {
	Applied() (index, term uint64)
	Horizon() uint64
	// HorizonOf and LocateEntry find the history of a channel that was preserved below the horizon.
	HorizonOf(channelIndex uint64) uint64
	LocateEntry(channelIndex, index uint64) (location uint64, ok bool)
	Rejects(index uint64) (fsm.EntryRejects, bool)
	// Point returns the greatest known point of the log at or below a sequence number of the channel.
	Point(channelIndex, seq uint64) (fsm.Point, bool)
	// LetterPosition finds a dead letter, whose point may be gone.
	LetterPosition(channelIndex, seq uint64) (event.Position, bool)
	// Carried and CarriedAt return the first carried run that ends at or after a sequence number or position.
	Carried(channelIndex, seq uint64) (fsm.CarriedRun, bool)
	CarriedAt(channelIndex uint64, p event.Position) (fsm.CarriedRun, bool)
	// CarriedBefore returns the last carried run that begins before a position.
	CarriedBefore(channelIndex uint64, p event.Position) (fsm.CarriedRun, bool)
	// StretchAt returns the channel's last stretch that begins at or before an index. A stretch is the channel's events
	// between two neighbouring points, which are the entries whose sequence numbers the state machine remembers.
	StretchAt(channelIndex, index uint64) (fsm.Stretch, bool)
	// EntryFrom and EntryUpTo find the channel's own entries, so that a scan reads no others.
	EntryFrom(channelIndex, index uint64) uint64
	EntryUpTo(channelIndex, index uint64, stamp int64) uint64
	// RetentionAt and NeedsPayload decide which events a client may read.
	RetentionAt(channelIndex uint64, now int64) fsm.Retention
	NeedsPayload(channelIndex, seq uint64) bool
}

// GoneError reports that the requested index is no longer in the log.
type GoneError struct {
	// Index is the requested index, and First is where a reader continues. No retained event lies between them, but the
	// entry at First may be gone too.
	Index, First uint64
}

func (e *GoneError) Error() string {
	return fmt.Sprintf("index %d is gone: the first index that may be readable is %d", e.Index, e.First)
}

// ErrCatchingUp means that the state came from a snapshot, and the leader has not sent or confirmed the entry yet.
var ErrCatchingUp = errors.New("this node's log has not caught up with its state; try again, or ask another node")

// Reader reads entries. It is safe for concurrent use.
type Reader struct {
	log   Log
	state State
	cache *cache
	now   func() time.Time // set by ForClients

	newest *atomic.Uint64 // about the highest index that was read; a race may leave it lower
	turns  *semaphore.Fair
	turn   turn
}

// New makes a Reader whose cache holds about cacheBytes of decoded events.
func New(log Log, state State, cacheBytes int64) *Reader {
	return &Reader{log: log, state: state, cache: newCache(cacheBytes), newest: new(atomic.Uint64), turns: newTurns()}
}

// Over returns a Reader of log that shares r's cache. log must agree with r's log on the entries that both have.
func (r *Reader) Over(log Log) *Reader {
	over := *r
	over.log = log
	return &over
}

// Step is Entry for a scan, which holds a core (package cores). It gives the core up while another member sends the
// entry.
func (r *Reader) Step(ctx context.Context, index uint64) (*Entry, error) {
	if err := cores.Step(ctx); err != nil {
		return nil, err
	}
	if l, ok := r.log.(*ClusterLog); !ok || !l.fetches(index) {
		return r.Entry(index)
	}

	cores.Leave(ctx) // Entry asks another node without this context
	e, err := r.Entry(index)
	return e, cmp.Or(err, cores.Step(ctx))
}

// First returns the lowest index whose events can be read.
func (r *Reader) First() (uint64, error) {
	first, err := r.log.FirstIndex()
	if err != nil {
		return 0, fmt.Errorf("read log: first index: %w", err)
	}
	return max(first, r.state.Horizon(), 1), nil
}

// Entry returns the decoded entry at index, which must not be above the applied index.
func (r *Reader) Entry(index uint64) (*Entry, error) {
	if e, ok := r.cache.get(index); ok {
		return r.visible(e)
	}
	if applied, _ := r.state.Applied(); index > applied {
		return nil, fmt.Errorf("read log: index %d is above the applied index %d", index, applied)
	}

	again := index <= r.newest.Load()
	if again {
		if err := r.awaitTurn(); err != nil {
			return nil, fmt.Errorf("read log: entry %d: %w", index, err)
		}

		// Another reader may have cached the entry while this one waited.
		if e, ok := r.cache.get(index); ok {
			return r.visible(e)
		}
	}

	var raw raft.Log
	if err := r.log.GetLog(index, &raw); err != nil {
		return nil, r.readError(index, err)
	}
	e, err := r.decode(&raw)
	if err != nil {
		if _, gone := r.visible(&Entry{Index: index}); gone != nil { // decode may have lacked the reject bitmap
			return nil, gone
		}
		return nil, fmt.Errorf("read log: entry %d: %w", index, err)
	}

	e.again = again
	e.large = e.size >= r.cache.limit/largeShare
	r.cache.put(e)
	if index > r.newest.Load() {
		r.newest.Store(index)
	}
	return r.visible(e)
}

// visible rejects an entry below the horizon, whose reject bitmap may be gone. Call it after reading the
// bitmap: the horizon only rises, so an entry that is visible now still had its bitmap then.
func (r *Reader) visible(e *Entry) (*Entry, error) {
	if horizon := r.state.Horizon(); e.Index < horizon {
		return nil, &GoneError{Index: e.Index, First: horizon}
	}
	return e, nil
}

func (r *Reader) readError(index uint64, err error) error {
	if !errors.Is(err, raft.ErrLogNotFound) {
		return fmt.Errorf("read log: %w", err)
	}
	if first, ferr := r.goneBelow(); ferr == nil && index < first {
		return &GoneError{Index: index, First: first}
	}
	return fmt.Errorf("read log: index %d: %w: %w", index, ErrCatchingUp, err)
}

// goneBelow returns the index below which an entry that the log didn't find is gone for good.
func (r *Reader) goneBelow() (uint64, error) {
	// The first index of a ClusterLog leaves out the members that are down, so a reader that continued there would skip their
	// events. From the horizon on, the ClusterLog itself says whether an entry is gone.
	if _, borrows := r.log.(*ClusterLog); borrows {
		return max(r.state.Horizon(), 1), nil
	}
	return r.First()
}

func (r *Reader) decode(raw *raft.Log) (*Entry, error) {
	e := &Entry{Index: raw.Index, Lost: isLost(raw), size: entryOverhead + int64(cap(raw.Data))}
	if raw.Type != raft.LogCommand || len(raw.Data) == 0 {
		return e, nil
	}

	frame, err := command.DecodeEntry(raw.Data)
	if err != nil {
		return nil, err
	}
	e.Stamp = frame.Stamp
	e.Commands = frame.Commands

	rejects, rejected := r.state.Rejects(raw.Index)
	ordinal, requests := uint32(0), 0
	for i, c := range frame.Commands {
		kind, body, err := command.Split(c)
		if err != nil {
			return nil, fmt.Errorf("command %d: %w", i, err)
		}
		switch kind {
		case command.KindCarry:
			err = e.addCarry(c, raw, r.cache)
		case command.KindPreserve:
			err = e.addPreserved(c, raw, r.cache)
		}
		if err != nil {
			return nil, fmt.Errorf("command %d: %w", i, err)
		}

		body, ok := command.RequestBody(kind, body)
		if !ok {
			continue
		}
		b, err := event.DecodeRequest(body)
		if err != nil && rejected && rejects.Request(requests) {
			requests++ // the state machine gave this malformed request a number, but no ordinals
			continue
		}
		if err != nil {
			return nil, fmt.Errorf("command %d: %w", i, err)
		}

		s := &Request{Index: raw.Index, Stamp: frame.Stamp, FirstOrdinal: ordinal, Request: b, entry: len(raw.Data)}
		if rejected {
			s.Rejected = rejects.Request(requests)
			s.rejects = &rejects
		}
		e.Requests = append(e.Requests, e.charge(s, r.cache))
		ordinal += uint32(b.Len())
		requests++
	}
	return e, nil
}
