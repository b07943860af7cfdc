package cluster

import (
	"context"
	"fmt"
	"log/slog"
	"slices"
	"sync"
	"time"

	"penstock/cluster/datadir"
	"penstock/cluster/replica"
)

// phase is the position of a node in its life cycle. Raft responds to requests in phaseRunning only.
type phase string

const (
	phaseJoining    phase = "joining"    // waiting for a cluster, and for a majority of its voters to respond
	phaseRepairing  phase = "repairing"  // like joining, and the log needs entries from peers
	phaseFetching   phase = "fetching"   // like joining, and the state needs a snapshot from a peer
	phaseRunning    phase = "running"    // Raft runs
	phaseRebuilding phase = "rebuilding" // Raft is being restarted on an installed snapshot
	phaseClosed     phase = "closed"
)

// nextPhases lists the legal changes. In addition, Close ends every phase.
var nextPhases = map[phase][]phase{
	phaseJoining:    {phaseRepairing, phaseFetching, phaseRunning},
	phaseRepairing:  {phaseJoining, phaseFetching},
	phaseFetching:   {phaseJoining, phaseRepairing},
	phaseRunning:    {phaseRebuilding},
	phaseRebuilding: {phaseRunning},
}

// phaseFor maps the result of a replica's check to the phase that deals with it.
var phaseFor = map[replica.Need]phase{
	replica.NeedNothing:  phaseJoining,
	replica.NeedEntries:  phaseRepairing,
	replica.NeedSnapshot: phaseFetching,
}

// started reports whether startup is over and the node is not closed.
func (p phase) started() bool { return p == phaseRunning || p == phaseRebuilding }

// lifecycle owns the phase of a node, its goroutines, and the error that ended it.
type lifecycle struct {
	ctx    context.Context // canceled on entering phaseClosed
	cancel context.CancelFunc
	wg     sync.WaitGroup
	logger *slog.Logger
	exit   func(code int, err error)
	exited chan struct{} // closed when exit has returned

	mu      sync.Mutex
	current phase
	since   time.Time // of the current phase
	waiting string    // the obstacle that holds up startup
	failed  error
}

func newLifecycle(logger *slog.Logger, exit func(int, error)) *lifecycle {
	l := &lifecycle{logger: logger, exit: exit, exited: make(chan struct{}), current: phaseJoining, since: time.Now()}
	l.ctx, l.cancel = context.WithCancel(context.Background())
	return l
}

func (l *lifecycle) phase() phase {
	l.mu.Lock()
	defer l.mu.Unlock()
	return l.current
}

// progress returns how long the current phase has lasted, and the obstacle that holds up startup.
func (l *lifecycle) progress() (lasted time.Duration, waiting string) {
	l.mu.Lock()
	defer l.mu.Unlock()
	return time.Since(l.since), l.waiting
}

// enter changes the phase, and reports false if the node is closed. An illegal change is a bug and panics.
func (l *lifecycle) enter(next phase) bool {
	l.mu.Lock()
	defer l.mu.Unlock()

	switch {
	case l.current == phaseClosed:
		return false
	case l.current == next:
		return true
	case !slices.Contains(nextPhases[l.current], next):
		panic(fmt.Sprintf("cluster: illegal change of phase from %s to %s", l.current, next))
	}

	l.current = next
	l.since = time.Now()
	l.waiting = ""
	return true
}

// close enters phaseClosed and returns the previous phase.
func (l *lifecycle) close() (previous phase) {
	l.mu.Lock()
	defer l.mu.Unlock()
	l.cancel()
	previous = l.current
	l.current = phaseClosed
	return previous
}

// spawn runs f in a goroutine that Close waits for. It does nothing on a closed node. Goroutines that Close
// does not wait for must use it instead of wg.Go, which would race with wg.Wait.
func (l *lifecycle) spawn(f func()) {
	l.mu.Lock()
	defer l.mu.Unlock()
	if l.current != phaseClosed {
		l.wg.Go(f)
	}
}

// waitingFor notes the obstacle that holds up startup, and logs it when it changes.
func (l *lifecycle) waitingFor(obstacle string) {
	l.mu.Lock()
	same := l.waiting == obstacle
	l.waiting = obstacle
	l.mu.Unlock()

	if !same {
		l.logger.Info("waiting", "for", obstacle)
	}
}

// fatal ends the process. In tests exit returns, and the node then applies no more entries. Later callers
// wait for the first, because Raft would panic over their errors before the process has ended.
func (l *lifecycle) fatal(code int, err error) {
	l.mu.Lock()
	first := l.failed == nil
	if first {
		l.failed = &datadir.ExitError{Code: code, Err: err}
	}
	l.mu.Unlock()

	if !first {
		<-l.exited
		return
	}

	defer close(l.exited)
	l.logger.Error("this node cannot continue", "exit_code", code, "error", err)
	l.exit(code, err)
}

func (l *lifecycle) failure() error {
	l.mu.Lock()
	defer l.mu.Unlock()
	return l.failed
}

// over reports whether the node is closed or has failed.
func (l *lifecycle) over() bool { return l.ctx.Err() != nil || l.failure() != nil }
