package cluster

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"slices"
	"sync/atomic"
	"time"

	"github.com/hashicorp/raft"

	"penstock/cluster/datadir"
	"penstock/cluster/hraft"
	"penstock/cluster/peer"
	"penstock/cluster/repair"
	"penstock/cluster/replica"
	"penstock/cluster/uid"
	"penstock/internal/loop"
	"penstock/internal/waitlock"
)

// Errors returned by Cluster.
var (
	// ErrRemoved means that this node is no longer a member.
	ErrRemoved = errors.New("this node was removed from the cluster")
	// ErrClosed means that the node is closed or closing.
	ErrClosed = peer.ErrClosed
	// ErrNoLeader means that there is no leader, so nothing was done.
	ErrNoLeader = errors.New("no leader")
)

// base holds the dependencies that all parts of a Cluster share. It does not change after Open.
type base struct {
	cfg     Config
	logger  *slog.Logger
	metrics *metrics
	life    *lifecycle
	replica *replica.Replica
	view    *view
}

// Cluster is one node's membership in a cluster. Its methods are safe for concurrent use.
//
// Cluster itself runs the Raft instance, and routes proposals, reads and membership changes to the leader.
// Every other job belongs to one of its parts. A part uses only the parts listed above it.
type Cluster struct {
	*base
	net       *network
	gossip    *gossiper
	repair    *repair.Repairer
	votes     *voteGuard
	clock     *timekeeper
	reports   *reporter
	snapshots *snapshotter
	joiner    *joiner

	lock       *datadir.DirLock // nil if the caller holds it
	opened     time.Time
	raftLogger *hraft.Logger
	lease      *ownerLease

	inFlight *peer.Slots    // the bytes of proposals
	stopping atomic.Bool    // the node accepts no new proposals
	reads    readGroup      // batches this node's reads while it is a follower
	changing waitlock.Mutex // one membership change at a time

	rebuilds  chan struct{} // asks for a new Raft instance
	instances atomic.Int32  // Raft instances that have not stopped, and so still use the stores
	caughtUp  atomic.Bool   // set once the node has applied everything committed before its start
	installs  atomic.Uint64 // snapshots received and installed
}

// Open checks the data directory, starts to respond to peers, and returns. The node joins its cluster and starts
// Raft in the background. The caller closes log and sm, after Close.
func Open(cfg Config, log replica.Log, sm replica.StateMachine) (*Cluster, error) {
	if err := cfg.Validate(); err != nil {
		return nil, fmt.Errorf("cluster configuration: %w", err)
	}

	cfg = cfg.withDefaults()
	c := &Cluster{
		opened:     time.Now(),
		base:       &base{cfg: cfg, logger: cfg.Logger, life: newLifecycle(cfg.Logger, cfg.Fatal)},
		raftLogger: hraft.NewLogger(cfg.Logger),
		lease:      newOwnerLease(time.Now),
		inFlight:   peer.NewSlots(cfg.InFlightBytes),
		reads:      readGroup{wake: make(chan struct{}, 1)},
		rebuilds:   make(chan struct{}, 1),
	}

	if err := c.assemble(log, sm); err != nil {
		c.life.close()
		c.release()
		return nil, fmt.Errorf("open cluster in %s: %w", cfg.DataDir, err)
	}
	if err := c.start(); err != nil {
		c.Close()
		return nil, fmt.Errorf("open cluster in %s: %w", cfg.DataDir, err)
	}
	return c, nil
}

// assemble opens the data directory and creates all parts. It starts no goroutine and opens no port.
func (c *Cluster) assemble(log replica.Log, sm replica.StateMachine) (err error) {
	dir := datadir.On(c.cfg.FS, c.cfg.DataDir)
	if c.cfg.Lock == nil {
		if c.lock, err = dir.Lock(); err != nil {
			return err
		}
	}

	if c.metrics, err = newMetrics(c.cfg.Registerer); err != nil {
		return fmt.Errorf("register metrics: %w", err)
	}

	if c.net, err = newNetwork(c.base); err != nil {
		return err
	}

	if c.replica, err = replica.Open(replica.Config{
		Dir:             dir,
		NodeID:          c.cfg.NodeID,
		Name:            c.cfg.Name,
		Single:          c.cfg.Single,
		Logger:          c.logger,
		Certified:       c.cfg.TLS.Required(),
		Fatal:           c.life.fatal,
		PeerMoved:       c.net.moved,
		SnapshotDamaged: c.metrics.damagedSnapshots.Inc,
	}, log, sm); err != nil {
		return err
	}

	if c.cfg.Boundary == nil {
		c.cfg.Boundary = disks{c.replica.Log}
	}

	c.view = &view{replica: c.replica}
	c.replica.Log.Leads = c.view.leads
	c.replica.Floor.Stalled = c.net.dropStalled
	c.replica.Floor.MustYield = c.transferMustYield

	c.gossip = &gossiper{base: c.base, net: c.net, news: make(chan struct{}, 1)}
	c.repair = repair.New(c.replica, repairNode{c.base}, c.net.client, c.net.server, c.metrics.repaired)
	c.votes = &voteGuard{base: c.base, net: c.net, voters: map[string]voterReport{}}
	c.clock = &timekeeper{base: c.base, net: c.net}
	c.reports = &reporter{base: c.base, net: c.net, gossip: c.gossip, clock: c.clock}
	c.snapshots = &snapshotter{base: c.base}
	c.joiner = &joiner{
		base:      c.base,
		net:       c.net,
		gossip:    c.gossip,
		repair:    c.repair,
		startRaft: c.startRaft,
		boot:      uid.New(),
		opened:    time.Now(),
	}
	return c.clock.open()
}

// start checks the replica, opens the ports and starts the background loops.
func (c *Cluster) start() error {
	need, err := c.replica.Check()
	if err != nil {
		return err
	}

	c.life.enter(phaseFor[need])

	// If this node crashed while it was forming a new cluster, the first entry may still be missing.
	if err := c.replica.FinishBootstrap(); err != nil {
		return err
	}

	ctx := c.life.ctx
	c.replica.Log.Heal = func(index uint64, e *raft.Log, err error) error { return c.repair.WaitRepaired(ctx, index, e, err) }

	// The ports open even if the log is damaged. Several nodes may need a repair at once, and each may hold the entries
	// that another has lost.
	if err := c.listen(); err != nil {
		return err
	}

	// Raft is not running yet. The joiner starts it once the other nodes have confirmed this node's identity.
	for _, run := range []func(context.Context){
		c.joiner.run, c.repair.Run, c.votes.run, c.reports.run, c.reports.saveLoop, c.snapshots.run, c.assessMembers, c.yieldWhileSlow,
		c.net.endpoint.Renew, c.rebuildLoop, c.renewals, c.watchFiles, c.catchUp, c.forwardReads, c.net.dropRemoved,
		c.endHopelessInstalls,
	} {
		c.life.spawn(func() { run(ctx) })
	}
	if c.cfg.ScrubEvery > 0 {
		c.life.spawn(func() { c.repair.Scrub(ctx, c.cfg.ScrubEvery) })
	}
	return nil
}

// listen registers the handlers for requests from peers, and opens the cluster's ports.
func (c *Cluster) listen() error {
	server := c.net.server
	server.Handle(methodPropose, peer.ManySlots, c.servePropose)
	server.Handle(methodDefer, peer.ManySlots/2, c.serveDefer)
	server.Handle(methodHurry, peer.FewSlots, peer.WithoutBody(c.serveHurry))
	server.Handle(methodReadIndex, peer.FewSlots, peer.WithoutBody(c.serveReadIndex))
	server.Handle(methodLease, peer.FewSlots, c.serveLease)
	server.Handle(methodMember, peer.FewSlots, c.serveMember)
	server.Handle(methodIsNoop, peer.FewSlots, c.serveIsNoop)
	server.Handle(methodReport, peer.FewSlots, c.reports.serve)
	server.Handle(methodClock, peer.FewSlots, peer.WithoutBody(c.clock.serve))
	server.Handle(methodLogState, peer.FewSlots, c.votes.serve)

	if err := c.net.listen(); err != nil || c.net.gossipPort == nil {
		return err
	}

	c.net.gossipPort.Handle(peer.KindHello, c.joiner.respondToHello)
	c.net.gossipPort.Handle(peer.KindGossip, c.gossip.serve)
	return nil
}

// CaughtUp reports whether the node has applied everything that was committed before it started. Unlike Status.Ready, it
// stays true when the leader is lost.
func (c *Cluster) CaughtUp() bool { return c.caughtUp.Load() }

// catchUp marks the node ready once it has applied everything that was committed before it started. The node's own disk
// cannot tell how much that is, so it makes a linearizable read, which asks the leader.
func (c *Cluster) catchUp(ctx context.Context) {
	for ctx.Err() == nil {
		if _, err := c.ReadIndex(ctx); err == nil && c.reports.learnTime(ctx) {
			c.caughtUp.Store(true)
			c.view.changed.Fire()
			return
		}
		loop.Sleep(ctx, 20*time.Millisecond)
	}
}

const fileCheckInterval = time.Second

// watchFiles ends the node if its files are removed while it runs. A vote written to an unlinked file would be
// forgotten at the next start. The log watches its own files.
func (c *Cluster) watchFiles(ctx context.Context) {
	for range loop.Ticks(ctx, fileCheckInterval) {
		if err := c.replica.CheckFiles(); err != nil {
			c.life.fatal(datadir.ExitDisk, fmt.Errorf("check the node's files: %w", err))
			return
		}
	}
}

// Repair starts to repair an unreadable log entry from other nodes. Reads of it fail until that is done.
func (c *Cluster) Repair(index uint64) { c.repair.Request(index) }

// Committed returns the index up to which this node's log holds only committed entries. After installing a snapshot from
// another node, it can be below the applied index until the leader has checked the log.
func (c *Cluster) Committed() uint64 { return c.view.committed() }

// repairNode implements repair.Node.
type repairNode struct{ *base }

func (n repairNode) Repairing() bool   { return n.life.phase() == phaseRepairing }
func (n repairNode) Committed() uint64 { return n.view.committed() }

// PeersByContact puts recently heard peers first, so that a hung or removed peer does not delay a repair.
func (n repairNode) PeersByContact() (ids []string) {
	heard := map[string]time.Time{}
	for _, p := range n.replica.Peers.All() {
		r, _ := n.view.reports.get(p.ID)
		ids = append(ids, p.ID)
		heard[p.ID] = r.heard
	}

	ids = slices.Compact(slices.Sorted(slices.Values(ids))) // a name may have several records
	slices.SortStableFunc(ids, func(a, b string) int { return heard[b].Compare(heard[a]) })
	return ids
}
