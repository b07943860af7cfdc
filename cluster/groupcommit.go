package cluster

import (
	"context"
	"errors"
	"sync"
	"sync/atomic"
	"time"

	"github.com/hashicorp/raft"

	"penstock/cluster/hraft"
	"penstock/internal/deferral"
	"penstock/internal/loop"
)

// An entry costs every node a write and an fsync, and as much CPU as dozens of the commands in it, so the leader packs many
// commands into one entry. Collecting them for a fixed time would delay every request on a quiet cluster. Instead, an idle
// leader sends a command at once, and commands collect while an earlier entry is in flight. Entries therefore grow with
// the load, up to Config.EntryBytes. Only a command that nobody waits for may ask to be held back (package deferral).
//
// With distant followers, that rule alone would make a command wait for two round trips: the rest of the previous entry's,
// and then its own. So the next entry also leaves once the previous one is batchDelay old, up to targetInFlight entries.
// That doesn't apply while the leader's disk is still syncing, because the entry would only queue there and cost another
// fsync. A full entry leaves at once, unless maxInFlight entries are on their way. untilNext holds these rules, and
// a variant for the log in a bucket, whose uploads run side by side.
//
// While the processor is the bottleneck, an entry for many callers first lets other goroutines run, so that those who have just got
// their results can join it (see gathering).
//
// A single goroutine (run) builds the entries and hands them to Raft, so their stamps are taken in log order. Each entry
// then has a goroutine that waits until it has been applied, and gives each command its own result.
//
// A caller can time out at any moment, and must then learn whether its command can still be committed (P7). The answer is
// "certainly not" while the command is queued, and "unknown" once it is in an entry. The caller and run may act at the same
// time, so a single compare-and-swap on the proposal's state decides between the two.

const (
	// batchDelay and targetInFlight decide when an entry that is not full leaves although others are in flight.
	batchDelay     = 3 * time.Millisecond
	targetInFlight = 3

	// maxInFlight bounds full entries. It is below MaxAppendEntries, the capacity of Raft's apply channel, so that
	// Apply never waits.
	maxInFlight = 32

	enqueueTimeout = 2 * time.Second
	commandExtra   = 128 // overhead of one command, counted for admission

	// maxDeferred is the number of deferred commands that justifies an entry of their own. The limit also keeps deferred
	// commands from other nodes well below their share of request slots.
	maxDeferred = 128
)

// The states of a proposal. It leaves stateQueued once, by a compare-and-swap.
const (
	stateQueued int32 = iota
	stateTaken
	stateDropped
)

type proposal struct {
	ctx     context.Context
	command []byte
	state   atomic.Int32
	done    chan proposalResult // capacity 1, sent to once
	leave   func()              // releases its admission once the command is no longer held
}

func (p *proposal) end(result []byte, err *ProposeError) {
	p.done <- proposalResult{result, err}
	p.leave()
}

type proposalResult struct {
	result []byte
	err    *ProposeError
}

// groupCommit packs waiting commands into log entries, and returns each command's result to its caller.
type groupCommit struct {
	apply   func(data []byte, timeout time.Duration) raft.ApplyFuture
	build   func(commands [][]byte) []byte // the entry, with its stamp
	target  int                            // bytes of commands an entry aims at
	pace    *hraft.Pacer                   // observes each entry; may be nil
	spacing time.Duration                  // see Boundary.EntrySpacing
	syncing func() bool                    // reports whether the disk is busy with an earlier entry
	yield   func() bool                    // see the function yield

	notify chan struct{}
	wg     sync.WaitGroup

	mu struct {
		sync.Mutex
		closed    *ProposeError
		queue     []*proposal
		bytes     int
		inFlight  int
		tookAt    time.Time // when the latest entry was taken from the queue
		gathering gathering

		// deferredUntil is the time by which an entry must be built if all queued commands are deferred. Otherwise it is
		// zero.
		deferredUntil time.Time
	}
}

func newGroupCommit(target int, build func([][]byte) []byte, apply func([]byte, time.Duration) raft.ApplyFuture) *groupCommit {
	return &groupCommit{
		apply:   apply,
		build:   build,
		target:  target,
		syncing: func() bool { return false },
		yield:   yield,
		notify:  make(chan struct{}, 1),
	}
}

func (g *groupCommit) wake() { loop.Poke(g.notify) }

// propose waits for the result of command or the end of ctx. It calls leave exactly once, when the command is no longer
// held, which can be after propose returns if ctx ends first. A deferred command waits to share an entry with another
// command (see package deferral).
func (g *groupCommit) propose(ctx context.Context, command []byte, deferred bool, leave func()) ([]byte, *ProposeError) {
	p := &proposal{ctx: ctx, command: command, done: make(chan proposalResult, 1), leave: leave}

	g.mu.Lock()
	if err := g.mu.closed; err != nil {
		g.mu.Unlock()
		leave()
		return nil, err
	}

	// Wake run only if this command changes when the next entry is due: it is the first in the queue, it fills an entry,
	// or it ends a deferral. The queue stays deferred only while all its commands are.
	g.mu.queue = append(g.mu.queue, p)
	g.mu.bytes += len(command)
	needsWake := len(g.mu.queue) == 1 || g.mu.bytes >= g.target
	mayWait := deferred && len(g.mu.queue) < maxDeferred && g.mu.bytes < g.target
	switch {
	case mayWait && len(g.mu.queue) == 1:
		g.mu.deferredUntil = time.Now().Add(deferral.Limit)
	case !mayWait && !g.mu.deferredUntil.IsZero():
		g.mu.deferredUntil = time.Time{}
		needsWake = true
	}
	g.mu.Unlock()

	if needsWake {
		g.wake()
	}

	select {
	case r := <-p.done:
		return r.result, r.err
	case <-ctx.Done():
	}

	// The caller has given up. The outcome is only certain if the command is not in an entry, or its result has arrived.
	if p.state.CompareAndSwap(stateQueued, stateDropped) {
		return nil, notCommitted(ReasonDeadline, ctx.Err())
	}

	select {
	case r := <-p.done:
		return r.result, r.err
	default:
	}

	// take or close has dropped the command, but has not sent the result yet.
	if p.state.Load() == stateDropped {
		return nil, notCommitted(ReasonDeadline, ctx.Err())
	}
	return nil, unknown(ReasonDeadline, ctx.Err())
}

// hurry ends the deferral of the queued commands.
func (g *groupCommit) hurry() {
	g.mu.Lock()
	g.mu.deferredUntil = time.Time{}
	g.mu.Unlock()
	g.wake()
}

// run builds entries until ctx ends. Commands that are still queued then fail with why.
func (g *groupCommit) run(ctx context.Context, why *ProposeError) {
	defer g.close(why)

	// Stop as soon as ctx ends, because a later leader's stamps may be ahead of ours.
	for ctx.Err() == nil {
		var due <-chan time.Time
		switch wait, ok := g.untilNext(); {
		case ok && wait <= 0:
			if g.expectsMore() && g.yield() {
				continue
			}
			if batch := g.take(); len(batch) > 0 {
				g.submit(batch)
			}
			continue
		case ok:
			due = time.After(wait)
		}

		select {
		case <-g.notify:
		case <-due:
		case <-ctx.Done():
		}
	}
}

// untilNext returns the time until the next entry is due. ok is false if it must wait for a command or a result.
func (g *groupCommit) untilNext() (wait time.Duration, ok bool) {
	g.mu.Lock()
	defer g.mu.Unlock()

	if !g.mu.deferredUntil.IsZero() {
		if wait := time.Until(g.mu.deferredUntil); wait > 0 {
			return wait, true
		}
		g.mu.deferredUntil = time.Time{}
	}

	switch {
	case len(g.mu.queue) == 0 || g.mu.inFlight >= maxInFlight:
		return 0, false
	case g.mu.inFlight == 0 || g.mu.bytes >= g.target:
		return 0, true
	case g.mu.inFlight >= targetInFlight:
		return g.spacing - time.Since(g.mu.tookAt), g.spacing > 0
	case g.spacing > 0: // uploads run side by side, and cost far more time than CPU
		return 0, true
	case g.syncing(): // look again later, because the end of an fsync doesn't wake run
		return batchDelay, true
	}
	return batchDelay - time.Since(g.mu.tookAt), true
}

// expectsMore reports whether the next entry has room for callers who are likely to come back soon.
func (g *groupCommit) expectsMore() bool {
	g.mu.Lock()
	defer g.mu.Unlock()
	return g.mu.bytes < g.target && g.mu.gathering.expectsMore(len(g.mu.queue))
}

// take removes the commands of the next entry from the queue. A command past its deadline is dropped here, the last
// moment at which that is certain.
func (g *groupCommit) take() []*proposal {
	g.mu.Lock()
	defer g.mu.Unlock()

	var batch []*proposal
	size, n := 0, 0
	for _, p := range g.mu.queue {
		// The first command is always taken, so one that exceeds the target gets an entry of its own.
		if len(batch) > 0 && size+len(p.command) > g.target {
			break
		}

		n++
		g.mu.bytes -= len(p.command)

		if err := p.ctx.Err(); err != nil {
			if p.state.CompareAndSwap(stateQueued, stateDropped) {
				p.end(nil, notCommitted(ReasonDeadline, err))
			} else {
				p.leave()
			}
			continue
		}

		if p.state.CompareAndSwap(stateQueued, stateTaken) {
			batch = append(batch, p)
			size += len(p.command)
		} else {
			p.leave() // its caller left a moment ago
		}
	}

	clear(g.mu.queue[:n])
	g.mu.queue = g.mu.queue[n:]
	if len(g.mu.queue) == 0 {
		g.mu.queue = nil
	}

	if len(batch) > 0 {
		g.mu.inFlight++
		g.mu.tookAt = time.Now()
	}
	return batch
}

// submit hands a batch of proposals to Raft as one log entry, and waits for the outcome in the background.
func (g *groupCommit) submit(batch []*proposal) {
	commands := make([][]byte, len(batch))
	for i, p := range batch {
		commands[i] = p.command
	}

	entry := g.build(commands)
	began := time.Now()
	if g.pace != nil {
		g.pace.Began()
	}
	size := len(entry)
	future := g.apply(entry, enqueueTimeout)

	// A future may never complete (hashicorp/raft#498). Only this goroutine waits for it; callers have their own deadlines.
	g.wg.Go(func() {
		committed := g.finish(batch, future)
		if g.pace != nil {
			g.pace.Ended(size, time.Since(began), committed)
		}

		g.mu.Lock()
		g.mu.inFlight--
		g.mu.gathering = gatheringOf(len(batch) + len(g.mu.queue))
		waiting := len(g.mu.queue) > 0
		g.mu.Unlock()

		// Avoid a needless wake-up, which would run ahead of the callers that just got their results.
		if waiting {
			g.wake()
		}
	})
}

var errNoResult = errors.New("the entry was applied without a result for this command")

// finish gives each command its result, and reports whether the entry was committed and applied. A future succeeds only
// after fsmAdapter.Apply has returned on this node, so a result implies that the entry is durable on a majority.
func (g *groupCommit) finish(batch []*proposal, future raft.ApplyFuture) bool {
	perr := classifyApply(future.Error())
	var results [][]byte
	if perr == nil {
		switch v := future.Response().(type) {
		case [][]byte:
			results = v
		case error:
			perr = unknown(ReasonInternal, v)
		}
		if perr == nil && len(results) != len(batch) {
			perr = unknown(ReasonInternal, errNoResult)
		}
	}

	for i, p := range batch {
		if perr != nil {
			p.end(nil, perr)
		} else {
			p.end(results[i], nil)
		}
	}
	return perr == nil
}

// close rejects queued and future proposals. Those that are already in an entry get their outcome from Raft.
func (g *groupCommit) close(why *ProposeError) {
	g.mu.Lock()
	defer g.mu.Unlock()

	g.mu.closed = why
	for _, p := range g.mu.queue {
		if p.state.CompareAndSwap(stateQueued, stateDropped) {
			p.end(nil, why)
		} else {
			p.leave()
		}
	}
	g.mu.queue, g.mu.bytes = nil, 0
}

// entryFollows reports whether the end of the one entry in flight will start the next.
func (g *groupCommit) entryFollows() bool {
	g.mu.Lock()
	defer g.mu.Unlock()
	return len(g.mu.queue) > 0 && g.mu.deferredUntil.IsZero() && g.mu.inFlight == 1
}

// idle reports whether no command is queued or in flight.
func (g *groupCommit) idle() bool {
	g.mu.Lock()
	defer g.mu.Unlock()
	return len(g.mu.queue) == 0 && g.mu.inFlight == 0
}
