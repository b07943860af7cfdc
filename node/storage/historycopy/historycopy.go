// Package historycopy gives a node the history that its snapshot has left out
// (docs/internals/design/replication.md#copying-the-history).
//
// Once the node has caught up, it fetches the entries down to the horizon from other members, newest first, and adds them to
// the old end of its log. From then on they are ordinary log. The log's base is the only record of the progress, so the copy
// resumes after a crash.
//
//	horizon            base                   floor                  last
//	   |   still to copy |   copies   |  from the snapshot's label on  |
//	   +-----------------+------------+--------------------------------+
//	                 <-- grows                                   grows -->
//
// When space gets short, the node deletes its copies first, provided that another member has those entries (shed.go).
package historycopy

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"log/slog"
	"slices"
	"sync/atomic"
	"time"

	"github.com/hashicorp/raft"

	"penstock/cluster"
	"penstock/cluster/peer"
	"penstock/cluster/replica"
	"penstock/internal/loop"
	"penstock/wal"
)

const (
	// restFactor is how much longer a Copier rests than it works, so that it slows down with the disks and the network.
	restFactor = 5

	// checkInterval is the pause after a step that has copied nothing. It grows up to maxRetryPause while steps fail.
	checkInterval = time.Second
	maxRetryPause = 15 * time.Second

	// firstPayload is the lowest index that is worth copying. The first two entries of a log never hold events.
	firstPayload = 3
)

// Log is the part of wal.Log that a Copier uses.
type Log interface {
	Stats() wal.Stats
	Base() (index, term uint64)
	GetLog(index uint64, out *raft.Log) error
	SizeFrom(index uint64) int64
	Prepend(entries []*raft.Log, prevTerm uint64) error
	DropPrepended(index uint64) bool
	Reclaim() error
}

// Cluster is the part of cluster.Cluster that a Copier uses.
type Cluster interface {
	peer.Caller
	peer.Mux
	Members() []cluster.Member
	KeepsUp() bool
	ReadLogOf(ctx context.Context, nodeID string, first uint64, last replica.Position) ([]*raft.Log, error)
	ReleaseCopies(index uint64, drop func(below uint64)) (held bool)
}

// State is the part of fsm.Machine that a Copier uses.
type State interface {
	Horizon() uint64
	Changed() <-chan struct{}
}

// Deps are the dependencies of a Copier. All are required, and the functions must be safe for concurrent use.
type Deps struct {
	NodeID  string
	Log     Log
	Cluster Cluster
	State   State
	Logger  *slog.Logger

	// HasSpace reports whether the log has space for one more segment of copies.
	HasSpace func() bool
	// ErasureDue returns the index up to which entries are past this node's wal.max_age, or 0.
	ErasureDue func() uint64
	// Trusts reports whether a member's log may stand in for this node's, as far as the comparison of states can tell.
	Trusts func(cluster.Member) bool
	// Informed reports whether the node has heard from the others since its start, so that Trusts can tell.
	Informed func() bool
}

// Copier copies the history to one node, and serves the copiers of the others.
type Copier struct {
	deps    Deps
	started time.Time

	obstacle atomic.Value  // a cluster.CopyObstacle
	shedding atomic.Uint64 // while Shed runs, the index below which it may delete copies

	readiness readiness

	copying bool // a step has copied something since the last line in the log; owned by Run
}

// New returns a Copier and registers its handlers for other nodes' requests.
func New(deps Deps) *Copier {
	c := &Copier{deps: deps, started: time.Now()}
	c.obstacle.Store(cluster.CopyObstacle(""))

	offerMethod.Handle(deps.Cluster, c.offer)
	extentMethod.Handle(deps.Cluster, c.extent)
	return c
}

// Obstacle returns why the node isn't copying the history that it lacks, or "". It is safe for concurrent use.
func (c *Copier) Obstacle() cluster.CopyObstacle { return c.obstacle.Load().(cluster.CopyObstacle) }

// Run copies whatever is missing until ctx ends. Call it once.
func (c *Copier) Run(ctx context.Context) {
	failures := loop.Failures{Log: c.deps.Logger, Action: "copy the history"}
	failedSteps := 0

	for ctx.Err() == nil {
		// Subscribe first, so that an installation right after the check is not missed.
		changed := c.deps.State.Changed()

		began := time.Now()
		copied, err := c.Step(ctx)
		failures.Note(ctx, err)

		switch {
		case err != nil:
			failedSteps++
			loop.Sleep(ctx, loop.Backoff(checkInterval, maxRetryPause, failedSteps))
		case copied:
			failedSteps = 0
			loop.Sleep(ctx, restFactor*time.Since(began))
		case c.lacksHistory():
			loop.Sleep(ctx, checkInterval)
		default:
			// Only the installation of a snapshot leaves something to copy, so an idle node needs no timer.
			loop.Sleep(ctx, checkInterval)
			select {
			case <-changed:
			case <-ctx.Done():
			}
		}
	}
}

// firstWanted returns the oldest entry that a reader may still ask for.
func (c *Copier) firstWanted() uint64 { return max(c.deps.State.Horizon(), firstPayload) }

// firstAllowed returns the oldest entry that may be written to this node's disk now.
func (c *Copier) firstAllowed() uint64 { return max(c.firstWanted(), c.deps.ErasureDue()+1) }

func (c *Copier) lacksHistory() bool {
	base, _ := c.deps.Log.Base()
	return base >= c.firstWanted()
}

// Step copies about one segment, if one is missing and nothing stands in the way. Calls must not overlap.
func (c *Copier) Step(ctx context.Context) (copied bool, err error) {
	if !c.lacksHistory() {
		c.noteObstacle("")
		c.noteComplete()
		return false, nil
	}

	// The entries that the node needs for its vote and its deliveries come first. A state that lags would also be wrong about
	// the horizon, and about what is due for erasure.
	if !c.deps.Cluster.KeepsUp() {
		return false, nil
	}

	var base replica.Position
	base.Index, base.Term = c.deps.Log.Base()
	donors := c.donors(base.Index)
	if obstacle := c.findObstacle(base.Index, donors); obstacle != "" {
		c.noteObstacle(obstacle)
		return false, nil
	}

	if err := c.copyFromAny(ctx, donors, base); err != nil {
		c.obstacle.Store(cluster.ObstacleFailure) // Run logs the error
		return false, err
	}

	c.noteObstacle("")
	if !c.copying {
		c.copying = true
		c.deps.Logger.Info("copying the history from other members", "first", c.firstAllowed(), "last", base.Index)
	}
	return true, nil
}

func (c *Copier) findObstacle(base uint64, donors []string) cluster.CopyObstacle {
	switch {
	case !c.deps.Log.Stats().CanPrepend:
		return cluster.ObstacleOldLog
	case base < c.firstAllowed():
		return cluster.ObstacleMaxAge
	case !c.deps.HasSpace():
		return cluster.ObstacleSpace
	case len(donors) == 0:
		return cluster.ObstacleNoPeer
	}
	return ""
}

// noteObstacle records the obstacle for this node's report, and logs it if it ends a copy that was under way.
func (c *Copier) noteObstacle(obstacle cluster.CopyObstacle) {
	c.obstacle.Store(obstacle)

	if obstacle != "" && c.copying {
		c.copying = false
		base, _ := c.deps.Log.Base()
		c.deps.Logger.Info("stopped copying the history", "reason", obstacle, "first", base+1, "wanted", c.firstWanted())
	}
}

func (c *Copier) noteComplete() {
	if c.copying {
		c.copying = false
		base, _ := c.deps.Log.Base()
		c.deps.Logger.Info("finished copying the history", "first", base+1)
	}
}

// trustedPeers returns the other members whose logs this node may rely on.
func (c *Copier) trustedPeers() []cluster.Member {
	return slices.DeleteFunc(slices.Clone(c.deps.Cluster.Members()), func(m cluster.Member) bool {
		return m.ID == c.deps.NodeID || !c.deps.Trusts(m)
	})
}

// donors returns the reachable members that have reported the entry at base. The leader comes last, because producers wait for it.
func (c *Copier) donors(base uint64) (ids []string) {
	for _, m := range c.trustedPeers() {
		switch {
		case !m.Reachable || m.BaseIndex >= base || m.LastIndex < base:
		case m.Leader:
			ids = append(ids, m.ID)
		default:
			ids = slices.Insert(ids, 0, m.ID)
		}
	}
	return ids
}

// copyFromAny prepends the entries that end with base, from the first donor that can send some.
func (c *Copier) copyFromAny(ctx context.Context, donors []string, base replica.Position) error {
	var errs []error
	for _, donor := range donors {
		fetched, err := c.fetch(ctx, donor, base)
		if err != nil {
			errs = append(errs, fmt.Errorf("fetch the entries up to %d from %s: %w", base.Index, donor, err))
			continue
		}

		// The fetch may have been slow, and an entry that has become due for erasure meanwhile must not reach the disk.
		fetched = fetched.from(c.firstAllowed())
		if err := c.deps.Log.Prepend(fetched.entries, fetched.prevTerm); err != nil {
			return fmt.Errorf("store the entries up to %d: %w", base.Index, err)
		}
		return nil
	}
	return errors.Join(errs...)
}

// run is a range of consecutive entries, with the term of the entry before them.
type run struct {
	entries  []*raft.Log
	prevTerm uint64
}

// from returns the part of the run that begins at index, which may be empty.
func (r run) from(index uint64) run {
	at, _ := slices.BinarySearchFunc(r.entries, index, func(e *raft.Log, index uint64) int { return cmp.Compare(e.Index, index) })
	if at == 0 {
		return r
	}
	return run{entries: r.entries[at:], prevTerm: r.entries[at-1].Term}
}

// fetch returns at least one entry. The last one is base.
func (c *Copier) fetch(ctx context.Context, donor string, base replica.Position) (run, error) {
	callCtx, cancel := context.WithTimeout(ctx, callTimeout)
	defer cancel()

	request := offerRequest{First: c.firstAllowed(), Last: base, Bytes: min(c.deps.Log.Stats().SegmentBytes, maxOfferBytes)}
	offered, err := offerMethod.Call(callCtx, c.deps.Cluster, donor, request)
	if err != nil {
		return run{}, err
	}

	entries, err := c.deps.Cluster.ReadLogOf(ctx, donor, offered.First, base)
	if err != nil {
		return run{}, err
	}

	// The donor leaves out what it can't read, so only the entries after the last gap lead up to the base.
	begin, next := len(entries), base.Index
	for begin > 0 && entries[begin-1].Index == next {
		begin, next = begin-1, next-1
	}
	fetched := run{entries: entries[begin:], prevTerm: offered.PrevTerm}

	// The term of the entry in the gap is unknown, so the entry after it has to serve as the new base.
	if firstRead := next + 1; firstRead != offered.First {
		fetched = fetched.from(firstRead + 1)
	}
	if len(fetched.entries) == 0 {
		return run{}, fmt.Errorf("it cannot read entry %d", next)
	}
	return fetched, nil
}
