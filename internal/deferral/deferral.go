// Package deferral marks a command that nobody waits for, such as the outcome of a delivery.
//
// Each log entry costs every node an fsync and at least 4 KiB, so the leader does not start an entry for a deferred
// command. It holds the command until another one needs an entry, for at most [Limit]. The mark travels in the context of
// the proposal, because the packages that propose do not import the cluster.
package deferral

import (
	"context"
	"time"
)

// Limit is how long the leader keeps a deferred command. An outcome may first wait for its emitter's previous proposal, so
// twice this time must stay well below the second that the delivery contract states.
const Limit = 400 * time.Millisecond

type key struct{}

// Until returns a context whose proposals are deferred, until the caller closes hurry because it needs their result.
func Until(ctx context.Context, hurry <-chan struct{}) context.Context {
	return context.WithValue(ctx, key{}, hurry)
}

// Of returns the channel that ends the deferral of a proposal. It returns nil if the proposal was never deferred or its
// deferral has ended.
func Of(ctx context.Context) <-chan struct{} {
	hurry, _ := ctx.Value(key{}).(<-chan struct{})
	select {
	case <-hurry:
		return nil
	default:
		return hurry
	}
}
