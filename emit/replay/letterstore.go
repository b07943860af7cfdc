package replay

import (
	"context"

	"penstock/emit"
	"penstock/internal/delivery"
)

// OpenLetter identifies a committed dead letter that can be replayed. LetterStore.Load reads its event.
type OpenLetter struct {
	ID           string
	Seq          uint64
	Poison       bool
	Redeliveries uint32
	// BatchID is the id used for the replay, normally that of the original batch. An event accepted
	// as poison was never sent with its batch, so it has its own id.
	BatchID string
	// Shared means that the batch has several events. They are replayed together, in the original form.
	Shared bool
	// Rejected means that the destination has rejected the event for good, so that only an operator replays it.
	Rejected bool
	// Claimed means that a replay of the letter is running.
	Claimed bool
	// Stamp is the cluster's time at which it became a dead letter.
	Stamp int64
}

// LetterStore gives a Replayer access to one emitter's dead letters in the replicated state and the log.
type LetterStore interface {
	// Replayable returns up to limit letters with Seq > after that qualify for a scheduled replay: not
	// poison, not rejected, and below max_retries. It includes claimed letters, because they block their lanes.
	Replayable(ctx context.Context, after uint64, limit int) ([]OpenLetter, error)

	// Await returns once the emitter has an open letter of any kind, or ctx has ended.
	Await(ctx context.Context)

	// Stamp returns the cluster's time of the last applied entry.
	Stamp() int64

	// Find looks up an id. The state is LetterOpen, LetterInProgress, LetterResolved or LetterNotFound. The first two
	// come with the letter.
	Find(ctx context.Context, id string) (OpenLetter, delivery.LetterState, error)

	// Siblings returns the open letters that were sent together with the Shared letter l and have its state
	// (dead or poison). The result includes l and is in ascending order.
	Siblings(ctx context.Context, l OpenLetter) ([]OpenLetter, error)

	// Load reads the deliveries of letters, in their order.
	Load(ctx context.Context, letters []OpenLetter) ([]emit.Delivery, error)

	// Claim commits a reservation of the letters. It returns LetterOpen for each one reserved, and otherwise
	// the reason. Retrying a claim is safe. After any error but ErrStaleEpoch, the claim may or may not have
	// been committed.
	Claim(ctx context.Context, claim Claim, seqs []uint64) ([]delivery.LetterState, error)

	// Release gives up the claim on letters that were not attempted.
	Release(ctx context.Context, claim Claim, seqs []uint64) error

	// Over notes that a replay ended with an unknown result, so that ReleaseStale may release its claim.
	Over(claim Claim, seqs []uint64)

	// ReleaseStale releases this epoch's claims that have no running replay, such as those from before a
	// restart. It is called concurrently with replays.
	ReleaseStale(ctx context.Context) error

	// Resolved is called after the outcome is committed. The volume is only a copy, so it may follow later.
	Resolved(ctx context.Context, results []Result)
}

// Claim identifies a replay.
type Claim struct {
	ID           [16]byte // the audit intent's id, for a manual replay
	Scheduled    bool
	Force        bool // also replay poison
	IgnoreFilter bool // also send events that the receiving emitter does not select
}

// Result is the result of replaying one letter.
type Result struct {
	Letter  OpenLetter
	Closed  bool             // delivered or filtered
	Attempt delivery.Attempt // set if the replay failed
}
