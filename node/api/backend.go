package api

import (
	"context"
	"errors"
	"fmt"
	"net/http"
	"sync/atomic"
	"time"

	"penstock/client/apitype"
	"penstock/cluster"
	"penstock/fsm"
	"penstock/fsm/command"
	"penstock/internal/accesslog"
	"penstock/node/access"
)

// backend is what all groups of handlers need to read the replicated state, check a caller, and commit and audit a change.
// Each group is a type that embeds it, and has fields for anything else that it uses.
type backend struct {
	nodeID    string
	cluster   Cluster
	machine   *fsm.Machine
	access    *access.Authorizer
	accessLog *accesslog.Log
	auditor   Auditor

	limit   atomic.Int64 // see timeout
	drain   drainState
	metrics *metrics
}

// timeout returns the longest time that a request may take.
func (a *backend) timeout() time.Duration { return time.Duration(a.limit.Load()) }

// timeoutOf returns the client's ?timeout=, capped at limit. It covers the upload of the body, too.
func timeoutOf(r *http.Request, limit time.Duration) (time.Duration, error) {
	s := queryOf(r).Get("timeout")
	if s == "" {
		return limit, nil
	}

	d, err := apitype.ParseDuration(s)
	if err != nil || d <= 0 {
		return limit, fmt.Errorf("timeout %.64q: want a duration with a unit, such as 2s", s)
	}
	return min(d, limit), nil
}

func (a *backend) requestContext(r *http.Request) (context.Context, context.CancelFunc) {
	return context.WithTimeout(r.Context(), a.timeout())
}

// changeContext returns the context for a write. It has the client's deadline but outlives the connection, so
// neither a disconnect nor a drain interrupts a commit.
func (a *backend) changeContext(r *http.Request) (context.Context, context.CancelFunc) {
	timeout, _ := timeoutOf(r, a.timeout()) // already validated by the guard
	return context.WithTimeout(context.WithoutCancel(r.Context()), timeout)
}

// channel looks up a channel. On a miss it catches up and tries again, because the channel may just have been
// created through another node.
func (a *backend) channel(ctx context.Context, name string) (fsm.ChannelInfo, *problem) {
	if ch, ok := a.machine.Channel(name); ok {
		return ch, nil
	}
	return a.latestChannel(ctx, name)
}

func (a *backend) latestChannel(ctx context.Context, name string) (fsm.ChannelInfo, *problem) {
	if prob := a.readIndex(ctx); prob != nil {
		return fsm.ChannelInfo{}, prob
	}
	return a.localChannel(name)
}

// localChannel looks up a channel in this node's state, which may be stale.
func (a *backend) localChannel(name string) (fsm.ChannelInfo, *problem) {
	ch, ok := a.machine.Channel(name)
	if !ok {
		return fsm.ChannelInfo{}, newProblem(http.StatusNotFound, apitype.KindNoSuchChannel, "no such channel",
			fmt.Sprintf("there is no channel %.128q", name)).notCommitted()
	}
	return ch, nil
}

// channelOfPath looks up the channel that a read asks for. With ?stale=1 it never waits for a leader.
func (a *backend) channelOfPath(ctx context.Context, r *http.Request) (fsm.ChannelInfo, *problem) {
	name := r.PathValue("channel")
	if stale(r) {
		return a.localChannel(name)
	}

	ch, prob := a.channel(ctx, name)
	return ch, suggestStale(prob)
}

// channelExists reports whether a channel still exists. Handlers check it after reading by name, because the
// name may belong to a new channel by then.
func (a *backend) channelExists(channelIndex uint64) bool {
	_, ok := a.machine.ChannelByIndex(channelIndex)
	return ok
}

// deleted is the problem for a channel that was deleted during a read.
func deleted() *problem {
	return newProblem(http.StatusNotFound, apitype.KindNoSuchChannel, "no such channel", "the channel was deleted during the request")
}

// fresh makes a read linearizable unless the client asked for ?stale=1.
func (a *backend) fresh(ctx context.Context, r *http.Request) *problem {
	if stale(r) {
		return nil
	}
	return suggestStale(a.readIndex(ctx))
}

// freshIfAsked makes a read linearizable only if the client asked for ?stale=0. It is for reads that must work without a
// majority by default.
func (a *backend) freshIfAsked(ctx context.Context, r *http.Request) *problem {
	if !queryOf(r).Has("stale") {
		return nil
	}
	return a.fresh(ctx, r)
}

func stale(r *http.Request) bool { return isOn(r, "stale") }

// suggestStale adds a hint about ?stale=1 to a 503.
func suggestStale(prob *problem) *problem {
	if prob != nil && prob.Status == http.StatusServiceUnavailable {
		prob.Hint = "?stale=1 (--stale on the command line) reads this node's local state"
	}
	return prob
}

// readIndex waits until this node has applied everything committed before the call. Without a leader it gives up
// after cluster.Config.LeaderWait, like a proposal.
func (a *backend) readIndex(ctx context.Context) *problem {
	if _, err := a.cluster.ReadIndex(ctx); err != nil {
		return readIndexProblem(err)
	}
	return nil
}

func readIndexProblem(err error) *problem {
	if errors.Is(err, cluster.ErrClosed) {
		return newProblem(http.StatusServiceUnavailable, apitype.KindShuttingDown, "shutting down", err.Error()).notCommitted()
	}
	return newProblem(http.StatusServiceUnavailable, apitype.KindNoLeader, "no leader", err.Error()).notCommitted()
}

// commit commits an operator's command.
func commit[R command.Result[R]](ctx context.Context, a *backend, c command.Command) (R, *problem) {
	result, err := command.Commit[R](ctx, a.cluster, c)
	if err != nil {
		return result, a.actionProblem(err)
	}
	return result, nil
}

// commitPlain is commit for a command that has a command.PlainResult.
func (a *backend) commitPlain(ctx context.Context, c command.Command) (command.PlainResult, *problem) {
	return commit[command.PlainResult](ctx, a, c)
}
