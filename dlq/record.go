package dlq

import (
	"time"

	"penstock/delivery"
	"penstock/event"
)

// State tells the two queues apart.
type State string

// The states of a record.
const (
	Dead   State = "dead"
	Poison State = "poison"
)

// Record is one dead-lettered or poison delivery.
type Record struct {
	// ID is the stable id: the same for the same delivery on every node and at every repeat. The caller makes it.
	ID    string
	State State
	// At is deadLetteredAt of a dead letter and poisonedAt of a poison record.
	At time.Time

	Channel, Emitter string
	delivery.EmitterRef
	Seq          uint64
	Position     event.Position
	CompactionID string
	// Owner and Epoch say who wrote it; a record of an old epoch is history.
	Owner string
	Epoch uint64

	// Class and Status are those of the last attempt; Cause is the rule that ended the delivery, Reason what the last attempt met.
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

	// Event is what was to be delivered, its data byte for byte.
	Event event.Event
}
