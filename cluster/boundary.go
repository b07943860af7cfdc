package cluster

import (
	"context"
	"errors"
	"time"

	"penstock/cluster/hraft"
)

// Boundary is the place where entries become durable. Normally that is the disks of a majority, and Raft alone
// decides who leads. With the log in a bucket, Raft has one voter that always agrees with itself. Only the bucket
// then knows whether another process has taken over.
//
// Its methods are safe for concurrent use, and only Confirm may block.
type Boundary interface {
	// Confirm returns nil if no process outside Raft had taken over when the call began.
	Confirm(ctx context.Context) error

	// CheckLease returns an error unless the leader may grant an owner lease of the given length now.
	CheckLease(length time.Duration) error

	// CheckWrite returns an error if a new entry would probably not become durable, because a rejection is more useful to
	// the client than an unknown outcome.
	CheckWrite() error

	// EntrySpacing returns the interval at which group commit sends further entries while earlier ones are in flight. Zero
	// means that it waits for the earlier entries.
	EntrySpacing() time.Duration
}

// disks is the default Boundary.
type disks struct{ log *hraft.LogStore }

var errSilentLeader = errors.New("the leader is silent: a write to its log is outstanding")

func (d disks) CheckLease(time.Duration) error {
	if d.log.Silent() {
		return errSilentLeader
	}
	return nil
}

func (disks) Confirm(context.Context) error { return nil }
func (disks) CheckWrite() error             { return nil } // a hung disk ends the process (I11)
func (disks) EntrySpacing() time.Duration   { return 0 }
