// Package routing applies the filters of the emitters that this node owns. A Router commits the verdicts for new
// events, and a Gate decides for replays. A verdict also says whether the emitter's transform fails, unless
// its batches are single events (docs/internals/design/delivery.md#transforms).
//
// The Router runs apart from delivery, so it also decides for an emitter that is paused or whose destination is down.
// The state machine offers a batch for delivery only after all its events have a verdict. So a batch has the same
// events at every owner (I6).
//
// Each channel advances in rounds of its own: a turn on one of the Workers, and one commit for all its emitters. The
// package has no durable state.
package routing

import (
	"context"
	"fmt"
	"log/slog"
	"maps"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"penstock/fsm"
	"penstock/fsm/command"
	"penstock/internal/deferral"
	"penstock/internal/delivery"
	"penstock/internal/loop"
	"penstock/node/storage/logread"
)

const (
	// roundPause is the minimum time between two checks for work, because each commit costs every node an fsync.
	roundPause = 5 * time.Millisecond
	// idlePause is the wait after a round without progress.
	idlePause     = 100 * time.Millisecond
	commitTimeout = 10 * time.Second
	// rangesPerCommand keeps a command below 1 MiB, because a range takes at most two bytes per event.
	rangesPerCommand = 128
)

// Cluster commits commands.
type Cluster interface {
	Propose(ctx context.Context, command []byte) ([]byte, error)
}

// Deps holds the dependencies of a Router. All are required.
type Deps struct {
	NodeID  string
	Machine *fsm.Machine
	Reader  *logread.Reader
	Cluster Cluster
	Workers *Workers
	Logger  *slog.Logger
}

// Router decides the events of this node's emitters. The goroutine of Run owns its fields.
type Router struct {
	deps     Deps
	channels map[uint64]*channelFilters // by creation index
	setup    *fsm.Watch
	outdated map[uint64]bool // channels whose filters may have changed since their last update
}

// channelFilters are the filters of one channel. While a round runs, only its goroutine uses failures and the
// values of filters.
type channelFilters struct {
	filters  map[string]*emitterFilter // by emitter
	failures loop.Failures
	running  atomic.Bool
	stop     func() // ends the latest round
}

// New returns a Router that does nothing until Run is called.
func New(deps Deps) *Router {
	return &Router{
		deps:     deps,
		channels: map[uint64]*channelFilters{},
		setup:    deps.Machine.WatchSetup(),
		outdated: map[uint64]bool{},
	}
}

// Run decides events until ctx ends.
func (r *Router) Run(ctx context.Context) {
	var rounds sync.WaitGroup
	defer rounds.Wait()

	ended := make(chan struct{}, 1)
	for ctx.Err() == nil {
		changed, setupChanged := r.deps.Machine.Changed(), r.deps.Machine.SetupChanged()
		for c, filters := range r.due() {
			c.start(ctx, &rounds, ended, func(ctx context.Context) (bool, error) { return r.round(ctx, filters) })
		}
		if len(r.channels) == 0 {
			changed = setupChanged
		}

		loop.Sleep(ctx, roundPause)
		select {
		case <-changed:
		case <-ended:
		case <-ctx.Done():
		}
	}
}

// start runs a round in a new goroutine, and signals its end. After a round without progress, the channel pauses.
func (c *channelFilters) start(ctx context.Context, rounds *sync.WaitGroup, ended chan<- struct{}, round func(context.Context) (bool, error)) {
	ctx, c.stop = context.WithCancel(ctx)
	stop := c.stop
	c.running.Store(true)

	rounds.Go(func() {
		defer stop()
		advanced, err := round(ctx)
		c.failures.Note(ctx, err)
		if !advanced {
			loop.Sleep(ctx, idlePause)
		}

		c.running.Store(false)
		select {
		case ended <- struct{}{}:
		default:
		}
	})
}

// due updates r.channels, and returns the filters with work of each channel that has no running round. It stops the
// round of a channel that has no filter on this node any more. It visits only channels with work or a changed setup.
func (r *Router) due() map[*channelFilters][]*emitterFilter {
	for _, index := range r.setup.Take() {
		r.outdated[index] = true
	}
	for _, u := range r.deps.Machine.Undecided(r.deps.NodeID) {
		if u.First <= u.Last {
			r.outdated[u.ChannelIndex] = true
		}
	}

	due := map[*channelFilters][]*emitterFilter{}
	visit := r.outdated
	r.outdated = map[uint64]bool{}

	// Sort by index, so that a deleted channel comes before a new one with the same name.
	for _, index := range slices.Sorted(maps.Keys(visit)) {
		c := r.channels[index]

		// Check this before reading the ranges, so that they include the last round's verdicts.
		busy := c != nil && c.running.Load()
		ranges := r.deps.Machine.UndecidedIn(index, r.deps.NodeID)
		if len(ranges) == 0 {
			r.forget(index)
			continue
		}
		if busy {
			r.outdated[index] = true
			continue
		}

		if c == nil {
			failures := loop.Failures{Log: r.deps.Logger.With("channel", ranges[0].Channel), Action: "commit the verdicts of filters"}
			c = &channelFilters{failures: failures, stop: func() {}}
			r.channels[index] = c
		}
		if filters := r.update(c, ranges); len(filters) > 0 {
			due[c] = filters
		}
	}
	return due
}

// forget stops the round of a channel, if it has one, and drops its filters.
func (r *Router) forget(index uint64) {
	c := r.channels[index]
	if c == nil {
		return
	}
	c.stop()
	delete(r.channels, index)
}

// update gives the filters of c their present ranges, and returns those that have work.
func (r *Router) update(c *channelFilters, ranges []fsm.Undecided) (due []*emitterFilter) {
	known := c.filters
	c.filters = make(map[string]*emitterFilter, len(ranges))
	for _, u := range ranges {
		f := known[u.Emitter]
		if f == nil || !f.Selection.Equal(u.Selection) || !f.Transform.Equal(u.Transform) {
			f = &emitterFilter{
				selector: selector{Selection: u.Selection},
				log:      r.deps.Logger.With("channel", u.Channel, "emitter", u.Emitter),
			}
		}

		f.Undecided = u
		f.selector.useTransform(u.Transform)
		f.addressed.transform = f.selector.transform

		c.filters[u.Emitter] = f
		if u.First <= u.Last && !f.unsupported {
			due = append(due, f)
		}
	}
	return due
}

// round takes one turn for a channel, and commits its verdicts.
func (r *Router) round(ctx context.Context, filters []*emitterFilter) (advanced bool, err error) {
	verdicts, err := r.decide(ctx, filters)
	if err != nil {
		return false, err
	}
	for part := range slices.Chunk(verdicts, rangesPerCommand) {
		if err := r.commit(ctx, part); err != nil {
			return false, err
		}
	}
	return len(verdicts) > 0, nil
}

// commit returns once this node has applied the verdicts, so that the next round does not decide them again.
func (r *Router) commit(ctx context.Context, verdicts []command.VerdictRange) error {
	ctx, cancel := context.WithTimeout(ctx, commitTimeout)
	defer cancel()

	result, err := command.Commit[command.PlainResult](r.deferIfUnawaited(ctx, verdicts), r.deps.Cluster, command.Verdicts{Node: r.deps.NodeID, Items: verdicts})
	if err != nil {
		return err
	}

	// Any other rejection only means that this node's state is behind.
	if result.Status == command.Malformed {
		return fmt.Errorf("verdicts rejected: %v", result.Status)
	}

	for ctx.Err() == nil {
		changed := r.deps.Machine.Changed()
		if !slices.ContainsFunc(verdicts, r.unapplied) {
			return nil
		}
		loop.SleepOrWake(ctx, commitTimeout, changed)
	}
	return ctx.Err()
}

func (r *Router) unapplied(v command.VerdictRange) bool {
	e, ok := r.deps.Machine.Emitter(v.EmitterRef)
	return ok && e.Epoch == v.Epoch && e.DecidedSeq < v.First
}

// deferIfUnawaited defers the commit of verdicts that no delivery waits for, until the channel has further events to
// decide. The caller must end ctx.
func (r *Router) deferIfUnawaited(ctx context.Context, verdicts []command.VerdictRange) context.Context {
	changed := r.deps.Machine.Changed()
	if slices.ContainsFunc(verdicts, r.awaited) || r.holdUpEvents(verdicts) {
		return ctx
	}

	hurry := make(chan struct{})
	go func() {
		defer close(hurry)
		for ctx.Err() == nil && !r.holdUpEvents(verdicts) {
			loop.SleepOrWake(ctx, commitTimeout, changed)
			changed = r.deps.Machine.Changed()
		}
	}()
	return deferral.Until(ctx, hurry)
}

// awaited reports whether the verdicts select an event, or may complete a batch. A receive waits for all those of its queue.
func (r *Router) awaited(v command.VerdictRange) bool {
	e, ok := r.deps.Machine.Emitter(v.EmitterRef)
	return !ok || len(v.Selected) > 0 || (e.Spec.Batch.Events > 1 && v.First > e.LowWater+1) || e.Spec.Queue != nil
}

// holdUpEvents reports whether the verdicts are not applied yet, and other events of their channel wait for the next
// round. These may be for an emitter that has no verdicts in this round.
func (r *Router) holdUpEvents(verdicts []command.VerdictRange) bool {
	if !slices.ContainsFunc(verdicts, r.unapplied) {
		return false
	}

	decided := map[delivery.EmitterRef]uint64{}
	for _, v := range verdicts {
		decided[v.EmitterRef] = v.Last
	}
	return slices.ContainsFunc(r.deps.Machine.UndecidedIn(verdicts[0].ChannelIndex, r.deps.NodeID), func(u fsm.Undecided) bool {
		return u.First <= u.Last && u.Last > decided[u.EmitterRef]
	})
}
