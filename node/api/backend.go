package api

import (
	"context"
	"errors"
	"fmt"
	"io"
	"net/http"
	"sync/atomic"
	"time"

	"penstock/cluster"
	"penstock/fsm"
	"penstock/fsm/command"
	"penstock/internal/cores"
	"penstock/internal/strictjson"
)

// backend gives the handlers access to the node. Each group of routes is a type of its own that embeds it.
type backend struct {
	cfg     atomic.Pointer[Config]
	deps    Deps
	drain   drainState
	metrics *metrics
	schemas schemas
}

func (a *backend) config() *Config { return a.cfg.Load() }

// timeoutOf returns the client's ?timeout=, capped at limit. It covers the upload of the body, too.
func timeoutOf(r *http.Request, limit time.Duration) (time.Duration, error) {
	s := r.URL.Query().Get("timeout")
	if s == "" {
		return limit, nil
	}
	d, err := time.ParseDuration(s)
	if err != nil || d <= 0 {
		return limit, fmt.Errorf("timeout %.64q: want a duration with a unit, such as 2s", s)
	}
	return min(d, limit), nil
}

func (a *backend) requestContext(r *http.Request) (context.Context, context.CancelFunc) {
	return context.WithTimeout(r.Context(), a.config().Timeout)
}

// changeContext is of a request that may change something. It has the deadline that the client asked for, but not the
// connection's end: what was accepted is seen through, and a drain that cuts bodies off cuts no commit off.
func (a *backend) changeContext(r *http.Request) (context.Context, context.CancelFunc) {
	timeout, _ := timeoutOf(r, a.config().Timeout) // accepted has validated it
	return context.WithTimeout(context.WithoutCancel(r.Context()), timeout)
}

// channel looks the channel up here, and when it is unknown here once more behind a read index: it may have been made a
// moment ago through another node.
func (a *backend) channel(ctx context.Context, name string) (fsm.ChannelInfo, *problem) {
	if ch, ok := a.deps.Machine.Channel(name); ok {
		return ch, nil
	}
	return a.refreshed(ctx, name)
}

func (a *backend) refreshed(ctx context.Context, name string) (fsm.ChannelInfo, *problem) {
	if prob := a.readIndex(ctx); prob != nil {
		return fsm.ChannelInfo{}, prob
	}
	return a.known(name)
}

// known looks the channel up as this node knows it.
func (a *backend) known(name string) (fsm.ChannelInfo, *problem) {
	ch, ok := a.deps.Machine.Channel(name)
	if !ok {
		return fsm.ChannelInfo{}, newProblem(http.StatusNotFound, kindNoSuchChannel, "no such channel", fmt.Sprintf("there is no channel %.128q", name)).notCommitted()
	}
	return ch, nil
}

// shown is the channel whose state a route shows. With ?stale=1 nothing waits for a leader.
func (a *backend) shown(ctx context.Context, r *http.Request) (fsm.ChannelInfo, *problem) {
	name := r.PathValue("channel")
	if stale(r) {
		return a.known(name)
	}
	ch, prob := a.channel(ctx, name)
	return ch, staleHelps(prob)
}

// there tells whether a channel that was looked up before is still there. Whatever is read by name after the lookup may be of another channel, which was made
// under that name since.
func (a *backend) there(channelIndex uint64) bool {
	_, ok := a.deps.Machine.ChannelByIndex(channelIndex)
	return ok
}

// deleted answers a read of a channel that went while it was read.
func deleted() *problem {
	return newProblem(http.StatusNotFound, kindNoSuchChannel, "no such channel", "the channel was deleted meanwhile")
}

// fresh makes a read linearizable unless the client asked for ?stale=1.
func (a *backend) fresh(ctx context.Context, r *http.Request) *problem {
	if stale(r) {
		return nil
	}
	return staleHelps(a.readIndex(ctx))
}

func stale(r *http.Request) bool { return r.URL.Query().Get("stale") == "1" }

// staleHelps says so in the refusal of a read whose route takes ?stale=1.
func staleHelps(prob *problem) *problem {
	if prob != nil && prob.Status == http.StatusServiceUnavailable {
		prob.Detail += "; ?stale=1 (--stale on the command line) shows what this node knows"
	}
	return prob
}

// readIndex makes what this node reads next at least as new as everything committed before the call. Without a leader it gives up when a proposal
// does, after cluster.Config.LeaderWait.
func (a *backend) readIndex(ctx context.Context) *problem {
	cores.Leave(ctx)
	switch _, err := a.deps.Cluster.ReadIndex(ctx); {
	case errors.Is(err, cluster.ErrClosed):
		return newProblem(http.StatusServiceUnavailable, kindShuttingDown, "shutting down", err.Error()).notCommitted()
	case err != nil:
		return newProblem(http.StatusServiceUnavailable, kindNoLeader, "no leader", err.Error()).notCommitted()
	}
	return nil
}

// propose commits a command. What it waits for is the log, not a core.
func (a *backend) propose(ctx context.Context, cmd []byte) ([]byte, error) {
	cores.Leave(ctx)
	return a.deps.Cluster.Propose(ctx, cmd)
}

// commitPlain commits an operator's command that has a command.PlainResult.
func (a *backend) commitPlain(ctx context.Context, c command.Command) (result command.PlainResult, prob *problem) {
	answer, err := a.propose(ctx, command.Encode(c))
	if err == nil {
		result, err = command.DecodePlainResult(answer)
	}
	if err != nil {
		return result, a.actProblem(err)
	}
	return result, nil
}

// readJSON reads a small strict JSON body, which the route table bounds; an empty one leaves v as it is.
func readJSON(r *http.Request, v any) *problem {
	b, err := io.ReadAll(r.Body)
	if err != nil {
		return bodyProblem(err).notCommitted()
	}
	if err := strictjson.Decode(b, v); err != nil {
		return badJSON(err)
	}
	return nil
}

func badJSON(err error) *problem {
	p := badRequest("the body is no request: " + err.Error()).notCommitted()
	if e := new(strictjson.Error); errors.As(err, &e) {
		p.Line, p.Column, p.Byte = e.Line, e.Column, &e.Byte
	}
	return p
}
