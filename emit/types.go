package emit

import (
	"context"
	"errors"
	"time"

	"penstock/delivery"
	"penstock/emit/sink"
	"penstock/event"
)

// The words shared with the kinds, see package sink.
type (
	Sink       = sink.Sink
	Delivery   = sink.Delivery
	Compaction = sink.Compaction
	Prior      = sink.Prior
	Result     = sink.Result
)

// Outcome is what a Run reports through the log about the channel sequence numbers First..Last.
//
// A final outcome names exactly deliveries that the Source gave; a compaction that came with gaps (some of it resolved
// earlier, or poison) is reported as one outcome for each unbroken stretch. Failed and Attempted name the whole compaction.
type Outcome struct {
	First, Last uint64
	Kind        delivery.Kind
	// Attempts made since the last report of this compaction, this one included.
	Attempts uint32
	// At is when the last attempt ended, by Config.Now. It grows from report to report of one compaction, so that a report
	// repeated after an unknown result can be told from a new one.
	At     time.Time
	Class  delivery.Class
	Status int
	// Reason is at most MaxReason bytes of valid UTF-8.
	Reason string
	// Positions, of Dead and Poison, are those of First..Last in order.
	Positions []event.Position
	// CompactionID, of Dead and Poison, is that of the whole compaction.
	CompactionID string
}

// DeadLetter is one delivery on its way to this node's volume.
type DeadLetter struct {
	Channel, Emitter string
	delivery.EmitterRef
	Node         string
	Epoch        uint64
	CompactionID string
	Seq          uint64
	Position     event.Position
	Event        event.Event
	// Poison tells a poison record from a dead letter.
	Poison bool
	Class  delivery.Class
	Status int
	// Cause says which rule ended it, Reason what the last attempt met.
	Cause, Reason string
	// Attempts counts all of them; History holds those that this owner knows, oldest first.
	Attempts                uint32
	History                 []delivery.Attempt
	FirstFailed, LastFailed time.Time
	At                      time.Time
	Limits                  delivery.Limits
}

// Source gives the pending compactions of one emitter, in log order.
type Source interface {
	// Next returns the pending compaction with the lowest First > after. It blocks until there is one, and returns ctx's error
	// when ctx ends first. It is called by several goroutines at once: by one that walks forward, and by those that read a
	// compaction again for a retry, with after = First - 1.
	Next(ctx context.Context, after uint64) (Compaction, error)
}

// Proposer commits outcomes.
type Proposer interface {
	// Propose commits all outcomes with one command, in order. ErrStaleEpoch (wrapped or not) ends the Run. After any other
	// error the same outcomes are proposed again, so they must be idempotent: the first may have been committed.
	Propose(ctx context.Context, outcomes []Outcome) error
}

// DeadLetterWriter is this node's volume.
type DeadLetterWriter interface {
	// Write returns nil only after an fsync of file and directory (I8). After an error the same records come again.
	Write(ctx context.Context, letters []DeadLetter) error
}

// Lease is this node's right to run emitters.
type Lease interface {
	// Valid tells whether the lease is held now, by the monotonic clock.
	Valid() bool
	// Lost is closed when the lease lapses; ask again after it is back.
	Lost() <-chan struct{}
}

// Errors of Run.
var (
	// ErrStaleEpoch: another epoch owns the emitter. A Proposer returns it; Run ends with it.
	ErrStaleEpoch = errors.New("stale epoch: the emitter has another owner")
	// ErrHandover is the cause to cancel a Run with whose emitter goes on in another Run, here or on another node: attempts in
	// flight have Config.HandoverGrace, since what is cut off is sent again.
	ErrHandover = errors.New("the emitter goes on elsewhere")
	// ErrNotDrained: Run was told to end and could not commit each outcome that it knew. Nothing is lost: those deliveries are
	// still pending and are repeated under the same ids.
	ErrNotDrained = errors.New("known outcomes were not committed before the drain ended")
)
