// Package owner runs the emitters this node owns and, while it leads, decides who owns which.
//
// It owns the adapters between emit (which knows deliveries), fsm (which knows what is pending and whose it is), the log
// (which holds the events), cluster (which commits outcomes and grants the lease) and dlq (which holds this node's dead
// letters). It promises that an emitter runs here only while the replicated state names this node as its owner in the
// epoch the runner was started with; the lease is emit's to check. It decides nothing about retries or classes.
package owner

import (
	"context"
	"errors"
	"log/slog"
	"sync/atomic"
	"time"

	"penstock/delivery"
	"penstock/emit"
	"penstock/fsm"
	"penstock/internal/spec"
	"penstock/node/logread"
)

// restartPause is the wait before an emitter that could not run is tried again.
const restartPause = time.Second

// Cluster is what this package needs of the cluster.
type Cluster interface {
	Propose(ctx context.Context, command []byte) ([]byte, error)
	Now() time.Time
}

// Deps are the parts an owner works with. All but the durations are required.
type Deps struct {
	NodeID  string
	Machine *fsm.Machine
	Reader  *logread.Reader
	Cluster Cluster
	Lease   emit.Lease
	// CaughtUp tells whether this node has applied, once since its start, everything committed before; nil: it has.
	CaughtUp func() bool
	Dead     DeadLetterVolume
	Sinks    emit.SinkDeps
	Metrics  *emit.Metrics
	Logger   *slog.Logger
	// Grace is how long attempts in flight may go on once an emitter is to stop with the node, HandoverGrace once it is to go on
	// elsewhere, Flush how long its known outcomes may then take to be committed; 0 is emit's default.
	Grace, HandoverGrace, Flush time.Duration
	// Leave bounds how long a node that stops tries to give away what it owns; 0 is 2 s.
	Leave time.Duration
	// NextOwners gives the nodes that may take over what this node owns when it stops; nil, or none: what it owns stays its own until
	// it has been silent for long enough.
	NextOwners func() []string
	// RunReplays, when set, runs next to each emitter's Run, with the same sink and gate, until its ctx ends: replays.
	RunReplays func(ctx context.Context, info fsm.EmitterInfo, cfg emit.Config, deps emit.Deps)
}

// Runners runs one emit.Run for each emitter this node owns.
type Runners struct {
	deps Deps
	// Owned by the goroutine of Run: the runners that should run, and the last one of an emitter that was told to stop.
	running  map[ownership]*runner
	stopping map[delivery.EmitterRef]*runner
	// ended is signalled when a runner has ended; given are the handovers under way.
	ended     chan struct{}
	handovers handovers
	// hurry is closed when the node stops: what is handed over then ends as soon as everything else.
	hurry chan struct{}
	// atRest is closed once nothing runs any more.
	atRest chan struct{}

	notDrained atomic.Bool
	// run runs an emitter once, newSink makes its sink; runOnce and emit.NewSink but in tests.
	run     func(ctx context.Context, info fsm.EmitterInfo) error
	newSink func(spec.Emitter, emit.SinkDeps) (emit.Sink, error)
}

// ownership names one term of ownership: a change of any part of it means a new runner.
type ownership struct {
	ref            delivery.EmitterRef
	epoch, version uint64
}

func ownershipOf(info fsm.EmitterInfo) ownership {
	return ownership{info.EmitterRef, info.Epoch, info.ChannelVersion}
}

type runner struct {
	info        fsm.EmitterInfo
	cancel      context.CancelCauseFunc
	done        chan struct{}
	uncommitted bool // it ended with outcomes that are not committed; set before done is closed
}

// New makes Runners; Run starts them.
func New(deps Deps) *Runners {
	r := &Runners{
		deps: deps, running: make(map[ownership]*runner), stopping: make(map[delivery.EmitterRef]*runner), ended: make(chan struct{}, 1),
		hurry: make(chan struct{}), atRest: make(chan struct{}), handovers: handovers{begun: map[ownership]bool{}}, newSink: emit.NewSink,
	}
	r.run = r.runOnce
	return r
}

// Run keeps the set of runners equal to what the replicated state says until ctx ends, then stops them all and waits:
// each flushes the outcomes it already knows, within the bound that flush gives, and what is at rest then goes to other nodes.
func (r *Runners) Run(ctx context.Context) {
	if !r.awaitCaughtUp(ctx) {
		close(r.atRest)
		return
	}
	defer r.leave(ctx)
	for {
		changed := r.deps.Machine.Changed()
		r.reconcile(ctx)
		select {
		case <-changed:
		case <-r.ended:
		case <-time.After(restartPause):
		case <-ctx.Done():
			return
		}
		// Many entries are applied a second and few of them move an owner: look at most every 20 ms.
		select {
		case <-time.After(20 * time.Millisecond):
		case <-ctx.Done():
			return
		}
	}
}

// awaitCaughtUp waits until this node has applied, once since its start, all that was committed before. What it reads until
// then is its state of long ago: it would send again what it has delivered, or what another node owns now.
func (r *Runners) awaitCaughtUp(ctx context.Context) bool {
	for r.deps.CaughtUp != nil && !r.deps.CaughtUp() {
		select {
		case <-time.After(20 * time.Millisecond):
		case <-ctx.Done():
			return false
		}
	}
	return true
}

// reconcile stops and starts. Stopping may take as long as an attempt in flight, so nothing waits for it but the next
// runner of the same emitter, here or on the node it is handed over to.
func (r *Runners) reconcile(ctx context.Context) {
	all := r.deps.Machine.Emitters() // one look for all of it: what it says to run is not to be given away, and the other way round
	want := r.wanted(all)
	for k, run := range r.running {
		if _, ok := want[k]; ok {
			continue
		}
		r.deps.Logger.Info("emitter stops here", "channel", run.info.Channel, "emitter", run.info.Emitter, "epoch", run.info.Epoch)
		run.cancel(r.stopCause(run.info))
		delete(r.running, k)
		r.stopping[k.ref] = run
	}
	for ref, run := range r.stopping {
		select {
		case <-run.done:
			delete(r.stopping, ref)
			if !r.nameInUse(run.info) {
				r.deps.Metrics.Forget(run.info.Channel, run.info.Emitter)
			}
		default:
		}
	}
	for k, info := range want {
		if _, ok := r.running[k]; !ok {
			r.running[k] = r.start(ctx, info, r.stopping[k.ref])
		}
	}
	r.handOver(ctx, all)
}

// errMoved is why a runner is stopped whose epoch is over: what it does from now on is not counted.
var errMoved = errors.New("the emitter has another owner")

// stopCause is the cause to stop a runner with that is to stop alone, not with the node. In its epoch it still has time to end well.
func (r *Runners) stopCause(info fsm.EmitterInfo) error {
	now, ok := r.deps.Machine.Emitter(info.EmitterRef)
	if !ok || now.Epoch != info.Epoch {
		return errMoved
	}
	return emit.ErrHandover
}

// nameInUse tells whether there is an emitter by that name, the same or one made anew: its metrics are labelled alike.
func (r *Runners) nameInUse(info fsm.EmitterInfo) bool {
	ch, ok := r.deps.Machine.Channel(info.Channel)
	if ok {
		_, ok = r.deps.Machine.EmitterNamed(ch.Index, info.Emitter)
	}
	return ok
}

func (r *Runners) wanted(all []fsm.EmitterInfo) map[ownership]fsm.EmitterInfo {
	want := make(map[ownership]fsm.EmitterInfo)
	for _, info := range all {
		if info.Owner != r.deps.NodeID || info.Paused || info.NextOwner != "" || r.handovers.begun[epochOf(info)] {
			continue
		}
		want[ownershipOf(info)] = info
	}
	return want
}

// start runs the emitter once the one before it, if it still runs, has ended: two must not write the same files.
func (r *Runners) start(ctx context.Context, info fsm.EmitterInfo, before *runner) *runner {
	ctx, cancel := context.WithCancelCause(ctx)
	run := &runner{info: info, cancel: cancel, done: make(chan struct{})}
	r.deps.Logger.Info("emitter starts here", "channel", info.Channel, "emitter", info.Emitter, "epoch", info.Epoch)
	go func() {
		defer r.signalEnd()
		defer close(run.done)
		if before != nil {
			<-before.done
			if ctx.Err() != nil { // it never runs: what the one before knew is still all that is known
				run.uncommitted = before.uncommitted && before.info.Epoch == info.Epoch
				return
			}
		}
		run.uncommitted = r.keepRunning(ctx, info)
	}()
	return run
}

func (r *Runners) signalEnd() {
	select {
	case r.ended <- struct{}{}:
	default:
	}
}

// keepRunning runs the emitter until ctx ends. A run that ends by itself (a sink that cannot be opened, say) is started
// anew: while the state names this node the emitter is its duty. One that ended since its epoch is over is not: every
// attempt it made would be one too many. This node has only not applied yet what the leader knows, and will stop it then.
func (r *Runners) keepRunning(ctx context.Context, info fsm.EmitterInfo) (uncommitted bool) {
	logger := r.deps.Logger.With("channel", info.Channel, "emitter", info.Emitter, "epoch", info.Epoch)
	for ctx.Err() == nil {
		err := r.run(ctx, info)
		if ctx.Err() != nil {
			if errors.Is(err, emit.ErrNotDrained) {
				logger.Warn("emitter not drained", "error", err)
			}
			return errors.Is(err, emit.ErrNotDrained)
		}
		logger.Warn("emitter interrupted", "error", err)
		if errors.Is(err, emit.ErrStaleEpoch) {
			<-ctx.Done()
			return false
		}
		select {
		case <-time.After(restartPause):
		case <-ctx.Done():
		}
	}
	return false
}

func (r *Runners) runOnce(ctx context.Context, info fsm.EmitterInfo) error {
	sink, err := r.newSink(info.Spec, r.deps.Sinks)
	if err != nil {
		return err
	}
	defer func() {
		if err := sink.Close(); err != nil {
			r.deps.Logger.Warn("sink not closed", "channel", info.Channel, "emitter", info.Emitter, "error", err)
		}
	}()
	cfg := runConfig(info, r.deps)
	cfg.Hurry = r.hurry
	deps := emit.Deps{
		Source: &source{
			machine: r.deps.Machine, reader: r.deps.Reader, ref: info.EmitterRef,
		},
		Proposer:    &proposer{deps: r.deps, info: info},
		DeadLetters: &volumeWriter{deps: r.deps},
		Lease:       r.deps.Lease,
		Sink:        sink,
		Throttle:    emit.NewThrottle(info.Spec, emit.Seed(info.EmitterRef, 0)),
		Metrics:     r.deps.Metrics,
		Logger:      r.deps.Logger,
	}
	defer r.startReplays(ctx, info, cfg, deps)()
	return emit.Run(ctx, cfg, deps)
}

// startReplays starts what runs next to an emitter; the func it gives ends that and waits for it, before the sink is closed.
func (r *Runners) startReplays(ctx context.Context, info fsm.EmitterInfo, cfg emit.Config, deps emit.Deps) func() {
	if r.deps.RunReplays == nil {
		return func() {}
	}
	ctx, cancel := context.WithCancel(ctx)
	done := make(chan struct{})
	go func() {
		defer close(done)
		r.deps.RunReplays(ctx, info, cfg, deps)
	}()
	return func() {
		cancel()
		<-done
	}
}

func runConfig(info fsm.EmitterInfo, deps Deps) emit.Config {
	return emit.Config{
		Channel: info.Channel, EmitterRef: info.EmitterRef, Epoch: info.Epoch,
		Emitter: info.Spec, Semantics: info.Semantics, Order: info.Order, OnKeyFailure: info.OnKeyFailure,
		Node: deps.NodeID, Now: deps.Cluster.Now, Grace: deps.Grace, HandoverGrace: deps.HandoverGrace, Drain: deps.Flush,
		Pending: func() uint64 { return pending(deps.Machine, info) }, Overfull: overfull(deps.Machine, info),
	}
}

// overfull tells whether the emitter has more undelivered than its channel allows; nil unless that is to end in dead letters.
func overfull(m *fsm.Machine, info fsm.EmitterInfo) func() bool {
	ch, ok := m.Channel(info.Channel)
	if !ok || ch.Spec.Retention.OnUnresolved != "dead_letter" {
		return nil
	}
	most := uint64(ch.Spec.Retention.MaxUnresolved)
	return func() bool {
		now, ok := m.Emitter(info.EmitterRef)
		return ok && now.UnresolvedBytes > most
	}
}

// pending is how many deliveries of the emitter are not resolved.
func pending(m *fsm.Machine, info fsm.EmitterInfo) uint64 {
	now, ok := m.Emitter(info.EmitterRef)
	if !ok {
		return 0
	}
	return now.Pending
}

// AtRest is closed when no emitter runs here any more, once the ctx of Run has ended: what is left of Run then is to give away what
// this node owns.
func (r *Runners) AtRest() <-chan struct{} { return r.atRest }

// Flushed is nil when, after AtRest, no emitter knows an outcome that it could not commit.
func (r *Runners) Flushed() error {
	if r.notDrained.Load() {
		return emit.ErrNotDrained
	}
	return nil
}
