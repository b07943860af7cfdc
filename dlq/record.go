package dlq

import (
	"time"

	"penstock/delivery"
	"penstock/event"
)

// State distinguishes dead letters from poison.
type State string

// The states of a record.
const (
	Dead   State = "dead"
	Poison State = "poison"
)

// Record is the stored form of a dead letter or poison delivery.
type Record struct {
	// ID is set by the caller, and must be the same for a delivery on every node and every repeat.
	ID    string
	State State
	// At is deadLetteredAt of a dead letter and poisonedAt of a poison record.
	At time.Time

	Channel, Emitter string
	delivery.EmitterRef
	Seq          uint64
	Position     event.Position
	CompactionID string
	// Owner and Epoch identify the writer, which may no longer be the owner.
	Owner string
	Epoch uint64

	// Class, Status and Reason describe the last attempt. Cause names the rule that ended the retries.
	Class         delivery.Class
	Status        int
	Cause, Reason string

	// RedeliveryCount counts replays.
	RedeliveryCount int
	Limits          delivery.Limits

	// AttemptCount counts all attempts; Attempts are those that the owner remembers, oldest first.
	AttemptCount                uint32
	FirstFailedAt, LastFailedAt time.Time
	Attempts                    []delivery.Attempt

	// Event is the undelivered event, with its data unchanged.
	Event event.Event
}
