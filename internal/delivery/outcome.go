package delivery

// Kind is the kind of an outcome. The numbers are stored in the log and never change.
type Kind uint8

// The kinds of outcome.
const (
	// Delivered means that the destination accepted the events. It is final.
	Delivered Kind = 1

	// Failed means that an attempt failed, and the deliveries stay pending.
	Failed Kind = 2

	// Dead means that retries have ended and a dead-letter record is on disk. It is final.
	Dead Kind = 3

	// Poison means that the delivery can never succeed and a record is on disk. It is final.
	Poison Kind = 4

	// Lost means that the single attempt of an at-most-once delivery failed or has an unknown outcome. It is final.
	Lost Kind = 5

	// Attempted is committed before the single attempt of an at-most-once delivery.
	Attempted Kind = 6

	// Replayed means that a replay delivered dead letters or poison. It is final.
	Replayed Kind = 7

	// ReplayFailed means that a replay failed. The dead letters stay, and their redelivery count rises.
	ReplayFailed Kind = 8

	// Discarded means that an operator gave up on dead letters or poison. It is final.
	Discarded Kind = 9

	// Filtered means that a replay found that the emitter does not select its poison, or that the event is addressed to
	// another emitter. It is final.
	Filtered Kind = 10

	// Moved means that a queue's attempts were used up, and its redrive has put a copy into another queue. It is final.
	Moved Kind = 11

	// Expired means that pending deliveries have outlived the emitter's expire_after. They count as discarded. It is final.
	Expired Kind = 12
)

var kinds = [...]string{
	Delivered:    "delivered",
	Failed:       "failed",
	Dead:         "dead",
	Poison:       "poison",
	Lost:         "lost",
	Attempted:    "attempted",
	Replayed:     "replayed",
	ReplayFailed: "replay-failed",
	Discarded:    "discarded",
	Filtered:     "filtered",
	Moved:        "moved",
	Expired:      "expired",
}

// String returns the name used in metrics, logs and responses.
func (k Kind) String() string {
	if int(k) < len(kinds) && k != 0 {
		return kinds[k]
	}
	return "unknown"
}

// Final reports whether an outcome of this kind resolves its deliveries.
func (k Kind) Final() bool { return k != Failed && k != Attempted && k != ReplayFailed }

// MaxReason is the maximum length of an outcome's reason, in bytes.
const MaxReason = 256

// These texts are shared so that reasons read alike. No code may look for them in a reason: use Cause instead.
const (
	// ReasonInvalid is the reason for an event that the channel accepted as poison.
	ReasonInvalid = "the event is invalid"
	// ReasonChangedSince is the reason for poison whose expression no longer fails.
	ReasonChangedSince = "the emitter's filter or transform failed, and has been changed since; a replay decides again"
	// FilterFailed precedes the error of a filter.
	FilterFailed = "the emitter's filter failed: "
	// TransformFailed precedes the error of a transform, or of a webhook's path or headers.
	TransformFailed = "the emitter's transform failed: "
	// NothingSent precedes an error that occurred on this node, at a proxy or at a token server.
	NothingSent = "nothing was sent: "
)

// LetterState is the state in which a lookup, claim, release or discard found a dead letter. The numbers are
// part of the format of command results and never change.
type LetterState uint8

// The states of a dead letter.
const (
	LetterOpen       LetterState = 1 // available; a claim, release or discard has succeeded
	LetterNotFound   LetterState = 2 // not a known dead letter
	LetterResolved   LetterState = 3 // already replayed, discarded or otherwise resolved
	LetterInProgress LetterState = 4 // claimed by another replay
	LetterExhausted  LetterState = 5 // scheduled replays have reached max_retries
	LetterForbidden  LetterState = 6 // poison without force, or on an at-most-once channel
)
