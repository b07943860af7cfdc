package emit

import (
	"context"
	"errors"
	"time"

	"penstock/emit/sink"
	"penstock/event"
	"penstock/internal/delivery"
)

// Aliases for the types of package sink.
type (
	Sink     = sink.Sink
	Delivery = sink.Delivery
	Batch    = sink.Batch
	Prior    = sink.Prior
	Obstacle = sink.Obstacle
	Deferral = sink.Deferral
	Result   = sink.Result
)

// Outcome is a result for the channel sequence numbers First..Last. Run commits it to the log.
//
// A final outcome covers only deliveries returned by the Source. A batch with gaps, from poison or
// deliveries resolved earlier, gets one outcome per contiguous range. Failed and Attempted always cover the
// whole batch, and Expired may include deliveries that were resolved earlier.
type Outcome struct {
	First, Last uint64
	Kind        delivery.Kind
	// Attempts counts the attempts since the previous report for this batch.
	Attempts uint32
	// At is when the last attempt ended, by Config.Now. It increases with every report for a batch, so
	// the state machine can recognise a duplicate proposal.
	At     time.Time
	Class  delivery.Class
	Status int
	Cause  delivery.Cause
	// Reason is at most MaxReason bytes of valid UTF-8.
	Reason string
	// Positions lists the positions of First..Last. It is set for Dead and Poison.
	Positions []event.Position
	// BatchID is the id for a replay, which is that of the whole batch unless failRun has chosen another. It is set for Dead
	// and Poison.
	BatchID string
	// Fingerprint is set for Dead, Poison and ReplayFailed, and for Failed together with Head.
	Fingerprint delivery.Fingerprint
	// RetryAfter is the delay that the destination requested, or the length of a lease. It is set for Failed.
	RetryAfter time.Duration
	// Receive is the Receive.ID that begins a lease, or 0.
	Receive uint64
	// Excused is the number of all attempts so far that do not count for the limit. It is set for Failed.
	Excused uint32
	// Head is the position of the first event, and Parked means that the retries are used up. They are set
	// for Failed if the batch blocks a lane.
	Head   event.Position
	Parked bool
}

// DeadLetter is a delivery that was given up or parked, with everything to be recorded on this node's volume.
type DeadLetter struct {
	Channel, Emitter string
	delivery.EmitterRef
	Node     string
	Epoch    uint64
	BatchID  string
	Seq      uint64
	Position event.Position
	Event    event.Event
	// Poison distinguishes poison from an ordinary dead letter.
	Poison bool
	// Parked means that the delivery stays pending.
	Parked bool
	// BatchEvents is the number of events that the responses in History may quote. It is 0 if the batch has always had only
	// one, and below feature level 2.
	BatchEvents int

	Class  delivery.Class
	Status int
	// Cause names the rule that ended the retries. Reason is the error of the last attempt.
	Cause, Reason string
	// Attempts is the total count. History lists the attempts known to this owner, oldest first.
	Attempts                uint32
	History                 []delivery.Attempt
	FirstFailed, LastFailed time.Time
	At                      time.Time
	Limits                  delivery.Limits
}

// Source provides the pending batches of one emitter, in log order.
type Source interface {
	// Next returns the pending batch with the lowest First > after. It blocks until there is one or ctx
	// ends. It must be safe for concurrent use: one goroutine reads ahead, while others reload batches
	// for retries with after = First - 1.
	Next(ctx context.Context, after uint64) (Batch, error)
}

// Proposer commits outcomes.
type Proposer interface {
	// Propose commits the outcomes in order, and either all of them or none, so the caller must keep them within the size of
	// one command. An error matching ErrStaleEpoch ends the Run. After any other error Run proposes the same outcomes again,
	// so committing them must be idempotent.
	Propose(ctx context.Context, outcomes []Outcome) error
}

// DeadLetterWriter writes dead letters to this node's volume.
type DeadLetterWriter interface {
	// Write returns nil only after an fsync of file and directory (I8). After an error, Run retries it. The letters of one
	// call are either all parked or none is. For those, it may defer the write if they have records, and Run doesn't retry.
	Write(ctx context.Context, letters []DeadLetter) error
}

// Lease is this node's right to run emitters.
type Lease interface {
	// Valid reports whether the lease is held now, by the monotonic clock.
	Valid() bool
	// Lost returns a channel that is closed when the lease expires. Call it again after a renewal.
	Lost() <-chan struct{}
	// Held returns a channel that is closed once the lease holds. Call it again after a loss.
	Held() <-chan struct{}
}

// Errors of Run.
var (
	// ErrStaleEpoch means that the emitter has a new epoch. A Proposer returns it, and Run passes it on.
	ErrStaleEpoch = errors.New("stale epoch: the emitter has another owner")
	// ErrHandover is the cancellation cause for a Run whose emitter continues in another Run, on any node.
	// Attempts in flight then get Config.HandoverGrace, because aborted attempts are sent again.
	ErrHandover = errors.New("the emitter is being handed over")
	// ErrNotDrained means that a cancelled Run could not commit all its outcomes. Nothing is lost: those
	// deliveries stay pending and are sent again with the same ids.
	ErrNotDrained = errors.New("known outcomes were not committed before the drain ended")
)
