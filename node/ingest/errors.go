package ingest

import (
	"errors"
	"fmt"

	"penstock/cluster"
)

// Error is the type of every error that a Service returns. No event was stored, unless the reason is NoResult.
type Error struct {
	Reason Reason
	Err    error
}

// Error returns a sentence for the sender of the request.
func (e *Error) Error() string { return e.Err.Error() }

// Unwrap returns the cause.
func (e *Error) Unwrap() error { return e.Err }

// PoisonError is in the chain of an error if a request was rejected only for its invalid events.
type PoisonError struct {
	Err     error
	Ordinal int // of the first one
}

// Error returns the text of Err.
func (e *PoisonError) Error() string { return e.Err.Error() }

// Reason says why a request failed.
type Reason uint8

// These are the reasons why a request can fail. Those in the second group are temporary.
const (
	Invalid        Reason = iota + 1 // an event violates the spec; Err is an *intake.Violation
	Unencodable                      // the events do not fit the log's format; Err is from event.EncodeRequest
	WrongSource                      // the producer may not use a source; Err wraps access.ErrForbidden
	BadSignature                     // no secret of the channel verifies an inbound webhook
	NoChannel                        // the channel does not exist, or takes no inbound webhooks
	OffsetOwned                      // the offset belongs to one of the channel's sources
	TooManyOffsets                   // the channel cannot store another offset
	ReusedID                         // each event has the id of a stored event with different content
	BadSchema                        // this node cannot compile the channel's schema
	Rejected                         // the state machine gave an unexpected status

	OverQuota      // the producer has used up its quota; Err is an *access.OverQuota
	NoCapacity     // the running requests have reached a limit of Config, or the caller's quota of it
	Busy           // no core became free before the deadline
	OutOfTime      // the deadline passed during the checks
	StorageFull    // the disk or the log is full
	BacklogFull    // an emitter has too much undelivered
	QuotaFull      // the channel has reached its quota of the log or of the dead letters
	DedupFull      // the channel's dedup window is full
	SpecChanged    // the channel's spec kept changing
	Restoring      // a restore from a backup holds the channel
	Held           // the whole cluster is held after a restore or a recovery
	SecretUnusable // this node cannot use a secret of the channel, and the other one did not match
	NotInitialized // the cluster has no first entry yet
	NotCaughtUp    // this node could not catch up with the leader; Err is from Cluster.ReadIndex
	NoResult       // the proposal gave no result; a *cluster.ProposeError in Err says if it may have been committed
)

// ReasonOf returns the reason of an error of a Service. For any other error it returns NoResult, which promises nothing.
func ReasonOf(err error) Reason {
	if e := new(Error); errors.As(err, &e) {
		return e.Reason
	}
	return NoResult
}

// LacksSpace reports whether a request was rejected because its channel, the log or a disk is full.
func LacksSpace(err error) bool {
	switch ReasonOf(err) {
	case StorageFull, BacklogFull, QuotaFull:
		return true
	}
	return false
}

// MayBeCommitted reports whether the events of a request that failed with err may be in the log all the same.
func MayBeCommitted(err error) bool {
	failed, known := errors.AsType[*cluster.ProposeError](err)
	return ReasonOf(err) == NoResult && (!known || failed.Outcome == cluster.Unknown)
}

func reject(reason Reason, format string, args ...any) error {
	return &Error{reason, fmt.Errorf(format, args...)}
}
