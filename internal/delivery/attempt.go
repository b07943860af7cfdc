package delivery

import (
	"time"

	"penstock/internal/untrusted"
)

// Attempt describes one failed attempt, as recorded by the emitter's owner.
type Attempt struct {
	At     time.Time
	Class  Class
	Cause  Cause  `json:",omitempty"`
	Status int    // HTTP status; 0 if there is none
	Reason string // one line, at most MaxReason bytes
	// Body is the start of the destination's response, at most 1 KiB.
	Body untrusted.Text
}

// Limits is the retry budget of a delivery. A zero field means no limit.
type Limits struct {
	TTL         time.Duration // counted from the first failed attempt
	MaxAttempts int
	MaxRetries  int // replays of the dead letter
}
