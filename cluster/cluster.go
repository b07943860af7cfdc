package cluster

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"net"
	"strconv"
	"sync"
	"sync/atomic"
	"time"

	"github.com/hashicorp/raft"

	"penstock/cluster/clock"
	"penstock/cluster/datadir"
	"penstock/cluster/gossip"
	"penstock/cluster/hraft"
	"penstock/cluster/peer"
	"penstock/cluster/snapshot"
	"penstock/cluster/uid"
	"penstock/internal/broadcast"
)

// Cluster is one node's membership. Open starts it, Close ends it; everything between is safe from any goroutine.
type Cluster struct {
	cfg    Config
	logger *slog.Logger
	log    *hraft.LogStore
	sm     StateMachine

	lock       *datadir.DirLock // nil when the caller holds it
	stable     *hraft.StableStore
	snaps      *snapshot.Store
	floor      *snapshot.Floor
	book       *book
	metrics    *metrics
	raftLogger *hraft.Logger

	raftPort, gossipPort *peer.Listener
	packets              net.PacketConn // UDP on the gossip port, until gossip takes it
	keys                 *gossip.Keyring
	endpoint             *peer.Endpoint
	gossip               atomic.Pointer[gossip.Gossip] // nil until this node has a cluster
	gossipWake           chan struct{}                 // gossip knows something new
	refusals             gossipRefusals
	boot                 uid.ID // of this process
	wasRemoved           atomic.Bool
	raftAddr, gossipAddr string // as told to the others
	server               *peer.Server
	client               *peer.Client

	idMu     sync.Mutex // guards id and appeared
	id       *identityFile
	appeared bool // the incarnation is this start's, see appear
	opened   time.Time

	repairLog   Log // the log below c.log
	doubt       *doubt
	mending     mending
	ailing      atomic.Bool // the log is repaired before Raft may start
	ailingSince time.Time   // only touched by Open and the join goroutine

	remembered rememberedEnd // only touched by the join goroutine

	current   atomic.Pointer[raftInstance]
	begun     atomic.Bool // join has started Raft: from then on only rebuild may, and that there is no instance says nothing
	rebuilds  chan struct{}
	stale     atomic.Bool // the instance holds a last index that the log does not have; see gate
	unstopped atomic.Bool // an instance did not stop in time: it still uses the stores
	st        struct {
		sync.Mutex
		clusterState
	}
	changing sync.Mutex       // one membership change at a time
	snapping sync.Mutex       // one local snapshot at a time; Raft would queue a second without a bound
	changed  broadcast.Signal // leadership, members, lease
	applied  broadcast.Signal // the state machine moved
	clock    *clock.Clock
	saving   sync.Mutex // of the clock's file
	clockFar atomic.Bool
	lease    *ownerLease
	table    reportTable
	inFlight admission
	fetches  fetchTable
	draining atomic.Bool
	caughtUp atomic.Bool
	// needsState: there is no state to start Raft from; one is fetched first.
	needsState atomic.Bool
	installs   atomic.Uint64 // snapshots received and installed

	failed struct {
		sync.Mutex
		err error
	}
	blocked atomic.Pointer[func(peer string) bool] // tests cut links here

	ctx     context.Context
	cancel  context.CancelFunc
	wg      sync.WaitGroup
	closing sync.Mutex // see begin
}

// Open checks the data directory, starts to answer peers, and returns; bootstrap, joining and Raft go on in the background. log and sm
// stay the caller's to close, after Close.
func Open(cfg Config, log Log, sm StateMachine) (*Cluster, error) {
	if err := cfg.Validate(); err != nil {
		return nil, fmt.Errorf("cluster configuration: %w", err)
	}
	cfg = cfg.withDefaults()
	c := &Cluster{
		cfg: cfg, logger: cfg.Logger, log: hraft.NewLogStore(log), sm: sm,
		rebuilds: make(chan struct{}, 1), gossipWake: make(chan struct{}, 1), boot: uid.New(), opened: time.Now(), lease: newOwnerLease(time.Now),
		inFlight: admission{limit: cfg.InFlightBytes},
	}
	c.log.Leads = func() bool {
		in := c.instance()
		return in != nil && in.raft.State() == raft.Leader
	}
	c.repairLog = log
	c.mending.wanted = make(chan uint64, 1)
	c.raftLogger = hraft.NewLogger(c.logger)
	c.ctx, c.cancel = context.WithCancel(context.Background())
	if err := c.open(); err != nil {
		c.Close()
		return nil, fmt.Errorf("open cluster in %s: %w", cfg.DataDir, err)
	}
	return c, nil
}

func (c *Cluster) open() error {
	var err error
	if c.cfg.Lock == nil {
		if c.lock, err = datadir.LockDir(c.cfg.DataDir); err != nil {
			return err
		}
	}
	if c.metrics, err = newMetrics(c.cfg.Registerer); err != nil {
		return fmt.Errorf("register metrics: %w", err)
	}
	if c.keys, err = gossip.NewKeyring(c.cfg.GossipKeys); err != nil {
		return fmt.Errorf("gossip keys: %w", err)
	}
	if c.id, err = openIdentity(c.cfg.dir(), c.cfg.NodeID, c.cfg.Name); err != nil {
		return err
	}
	fresh := c.id.ClusterID.IsZero()
	if c.stable, err = hraft.OpenStable(c.cfg.DataDir, fresh, c.fatal); err != nil {
		return datadir.WithRemedy(err)
	}
	if err := c.openClock(); err != nil {
		return err
	}
	if c.doubt, err = openDoubt(c.cfg.dir()); err != nil {
		return err
	}
	if c.book, err = openBook(c.cfg.dir(), c.cfg.NodeID, fresh, c.moved, c.fatal); err != nil {
		return datadir.WithRemedy(err)
	}
	if c.muzzled() && c.alone() { // noted by a look of recover, say
		return datadir.OnlyCopy(c.doubt.mu.note.Why)
	}
	if c.snaps, err = snapshot.Open(c.cfg.dir(), c.log, c.logger, func() {
		c.metrics.damagedSnapshots.Inc()
		c.log.Grown.Store(muchGrown) // a new one is due
	}); err != nil {
		return err
	}
	c.floor = snapshot.NewFloor(c.log, c.sm, c.snaps, c.logger)
	c.floor.Stalled = c.dropStalled
	c.snaps.Floor = c.floor
	if err := c.checkFresh(fresh); err != nil {
		return err
	}
	if err := c.openCheck(); err != nil {
		return err
	}
	if err := c.writeBootstrap(); err != nil {
		return err
	}
	if err := c.listen(); err != nil {
		return err
	}
	c.log.Heal = c.heal
	c.wg.Go(func() { c.mends(c.ctx) })
	if c.cfg.ScrubEvery > 0 {
		c.wg.Go(func() { c.scrubs(c.ctx) })
	}
	c.wg.Go(func() { c.join(c.ctx) })
	c.wg.Go(func() { c.reports(c.ctx) })
	c.wg.Go(func() { c.renewals(c.ctx) })
	c.wg.Go(func() { c.upkeep(c.ctx) })
	c.wg.Go(func() { c.watchFiles(c.ctx) })
	c.wg.Go(func() { c.catchUp(c.ctx) })
	c.wg.Go(func() { c.settleDoubt(c.ctx) })
	return nil
}

// checkFresh refuses a directory that has a log or a state but no cluster: the identity was replaced under them.
func (c *Cluster) checkFresh(fresh bool) error {
	last, err := c.log.LastIndex()
	if err != nil {
		return fmt.Errorf("read the end of the log: %w", err)
	}
	applied, _ := c.sm.Applied()
	if fresh && (last > 0 || applied > 0 || c.snaps.Newest() != nil) {
		return datadir.Damaged("a log that ends at %d and a state at %d, but no cluster they belong to", last, applied)
	}
	return nil
}

func (c *Cluster) listen() error {
	c.server = peer.NewServer(c.ctx, c.cfg.NodeID, c.admitPeer)
	c.server.Handle(methodPropose, peer.LaneBulk, c.servePropose)
	c.server.Handle(methodReadIndex, peer.LaneControl, c.serveReadIndex)
	c.server.Handle(methodReport, peer.LaneControl, c.serveReport)
	c.server.Handle(methodLease, peer.LaneControl, c.serveLease)
	c.server.Handle(methodClock, peer.LaneControl, c.serveClock)
	c.server.Handle(methodMember, peer.LaneControl, c.serveMember)
	c.server.Handle(methodStands, peer.LaneControl, c.serveStands)
	c.server.Handle(methodSnapOpen, peer.LaneBulk, c.serveSnapOpen)
	c.server.Handle(methodSnapRead, peer.LaneBulk, c.serveSnapRead)
	c.server.Handle(methodLogState, peer.LaneControl, c.serveLogState)
	c.server.Handle(methodLogRead, peer.LaneBulk, c.serveLogRead)
	c.endpoint = peer.NewEndpoint(c.keys, c.cfg.TLS, c.logger)
	c.wg.Go(func() { c.endpoint.Renew(c.ctx) })
	c.client = peer.NewClient(c.dialPeer)
	var err error
	if c.raftPort, err = c.endpoint.Listen("raft", c.cfg.RaftAddr, peer.Policy{Allowed: c.acceptPeer, Refused: c.refuseStranger}); err != nil {
		return err
	}
	if c.raftAddr, err = c.advertised("raft", c.cfg.RaftAdvertise, c.raftPort); err != nil {
		return err
	}
	c.raftPort.Handle(peer.KindPeer, c.server.Serve)
	c.raftPort.Handle(peer.KindRaft, func(conn net.Conn, h peer.Header) {
		if in := c.instance(); in != nil {
			in.stream.Serve(conn, h)
		}
	})
	if c.cfg.GossipAddr == "" {
		return nil
	}
	if err := c.listenGossip(); err != nil {
		return err
	}
	if c.gossipAddr, err = c.advertised("gossip", c.cfg.GossipAdvertise, c.gossipPort); err != nil {
		return err
	}
	c.gossipPort.Handle(peer.KindHello, c.answerHello)
	c.gossipPort.Handle(peer.KindGossip, c.serveGossip)
	return nil
}

// advertised is what the others are told to dial: what is configured, with the listener's port for port 0, or what is listened on.
func (c *Cluster) advertised(what, configured string, l *peer.Listener) (string, error) {
	bound := l.Addr()
	if configured == "" {
		configured = bound.String()
	}
	host, port, err := net.SplitHostPort(configured)
	if err != nil {
		return "", fmt.Errorf("advertised %s address: %w", what, err)
	}
	if ip := net.ParseIP(host); !c.cfg.Single && (host == "" || ip != nil && ip.IsUnspecified()) {
		return "", fmt.Errorf("advertised %s address %s: nobody can dial it; name the address the other nodes see", what, configured)
	}
	if port == "0" {
		port = strconv.Itoa(bound.Port)
	}
	return net.JoinHostPort(host, port), nil
}

// acceptPeer refuses connections of other clusters, for other nodes, and from no node.
func (c *Cluster) acceptPeer(h peer.Header) error {
	id := c.clusterID()
	switch {
	case uid.ID(id).IsZero():
		return errors.New("this node has no cluster yet")
	case h.Cluster != uid.ID(id):
		return fmt.Errorf("cluster %s", h.Cluster)
	case h.To != c.cfg.NodeID:
		return fmt.Errorf("meant for node %q", h.To)
	case peer.CheckNodeID(h.From) != nil:
		return fmt.Errorf("from %q", h.From)
	}
	return c.linkUp(h.From)
}

func (c *Cluster) linkUp(peer string) error {
	if blocked := c.blocked.Load(); blocked != nil && (*blocked)(peer) {
		return errors.New("link cut")
	}
	return nil
}

func (c *Cluster) dialPeer(ctx context.Context, node string) (net.Conn, error) {
	return c.dialNode(ctx, node, peer.KindPeer)
}

func (c *Cluster) dialRaft(ctx context.Context, node string) (net.Conn, error) {
	return c.dialNode(ctx, node, peer.KindRaft)
}

func (c *Cluster) dialNode(ctx context.Context, node string, kind peer.Kind) (net.Conn, error) {
	addr := c.raftAddr
	if node != c.cfg.NodeID {
		p, ok := c.book.get(node)
		if !ok || p.Raft == "" {
			return nil, fmt.Errorf("dial node %s: its address is not known", node)
		}
		addr = p.Raft
	}
	if err := c.linkUp(node); err != nil {
		return nil, err
	}
	conn, err := c.endpoint.Dial(ctx, addr, peer.Header{Kind: kind, Cluster: c.clusterID(), From: c.cfg.NodeID, To: node})
	if err != nil {
		return nil, fmt.Errorf("dial node %s: %w", node, err)
	}
	return conn, nil
}

// moved closes connections to a node that has a new address.
func (c *Cluster) moved(id string) {
	if c.client != nil {
		c.client.Drop(id)
	}
	if in := c.instance(); in != nil {
		in.stream.Drop(id)
	}
}

// upkeep takes snapshots when they are due and replaces the Raft instance when an installation asks for it.
func (c *Cluster) upkeep(ctx context.Context) {
	tick := time.NewTicker(snapshotLook)
	defer tick.Stop()
	var failed atomic.Int64 // when the last snapshot did, unix seconds
	var rest quietLog
	for {
		select {
		case <-c.rebuilds:
			c.rebuild(ctx)
		case <-tick.C:
			if grown, due := c.log.Grown.Load(), c.snapshotDue(); grown < due && !rest.due(grown, c.log.Between.Load(), c.log.Payload.Load(), due) || time.Now().Unix()-failed.Load() < snapshotRetry || !c.snapping.TryLock() {
				continue
			}
			c.wg.Go(func() { // beside the loop: a large state takes its time, and a rebuild must not wait for it
				defer c.snapping.Unlock()
				if err := c.takeSnapshot(); err != nil && ctx.Err() == nil {
					failed.Store(time.Now().Unix())
					c.logger.Warn("snapshot", "error", err)
				}
			})
		case <-ctx.Done():
			return
		}
	}
}

const (
	snapshotLook    = 250 * time.Millisecond
	snapshotTimeout = 10 * time.Minute
	muchGrown       = 1 << 60 // bytes: a snapshot is due, whatever the interval
	snapshotRetry   = 30      // seconds after one that failed
)

var errNoRoom = errors.New("no room for it")

// TakeSnapshot takes a snapshot of this node's state now. Nothing new since the last one is no error.
func (c *Cluster) TakeSnapshot() error {
	c.snapping.Lock()
	defer c.snapping.Unlock()
	return c.takeSnapshot()
}

func (c *Cluster) takeSnapshot() error {
	in := c.instance()
	if in == nil {
		return fmt.Errorf("take snapshot: %w", ErrNoLeader)
	}
	if m := c.snaps.Newest(); m != nil && c.cfg.SnapshotRoom != nil {
		if room := c.cfg.SnapshotRoom(); m.Size > room { // about what another takes
			return fmt.Errorf("take snapshot: %w: the last one has %d bytes, the disk %d beside what the log needs", errNoRoom, m.Size, max(0, room))
		}
	}
	ctx, cancel := context.WithTimeout(c.ctx, snapshotTimeout)
	defer cancel()
	grown := c.log.Grown.Load()
	switch err := await(ctx, in.raft.Snapshot()); {
	case errors.Is(err, raft.ErrNothingNewToSnapshot): // the two newest are still the same
		c.log.Between.Add(grown)
	case err != nil:
		return fmt.Errorf("take snapshot: %w", err)
	default:
		c.log.Between.Store(grown)
	}
	c.log.Grown.Add(-grown)
	c.floor.Advance()
	return nil
}

// catchUp finds out when this node has applied all that was committed when it started.
func (c *Cluster) catchUp(ctx context.Context) {
	for ctx.Err() == nil {
		if _, err := c.ReadIndex(ctx); err == nil && c.learnTime(ctx) {
			c.caughtUp.Store(true)
			c.changed.Fire()
			return
		}
		select {
		case <-time.After(20 * time.Millisecond):
		case <-ctx.Done():
		}
	}
}

// Call sends a request to another node, or to this one, and returns its answer. An error is a *CallError.
func (c *Cluster) Call(ctx context.Context, nodeID, method string, body []byte) ([]byte, error) {
	if nodeID != c.cfg.NodeID {
		return c.client.Call(ctx, peer.LaneBulk, nodeID, method, body)
	}
	handler, ok := c.server.Method(method)
	if !ok {
		return nil, &peer.CallError{Node: nodeID, Method: method, Err: peer.ErrNoMethod}
	}
	if err := c.admit(ctx, method, body); err != nil {
		return nil, &peer.CallError{Node: nodeID, Method: method, Err: err}
	}
	ctx, cancel := context.WithTimeout(ctx, peer.TimeLeft(ctx))
	defer cancel()
	b, err := handler(ctx, nodeID, body)
	if err != nil {
		return nil, &peer.CallError{Node: nodeID, Method: method, Started: true, Remote: true, Err: err}
	}
	return b, nil
}

// Handle serves the requests of other nodes for one method. Names that begin with "cluster." are this package's.
func (c *Cluster) Handle(method string, fn func(ctx context.Context, from string, body []byte) ([]byte, error)) {
	c.server.Handle(method, peer.LaneBulk, fn)
}

// fatal ends the process. If it does not, as in tests, this node does nothing more.
func (c *Cluster) fatal(code int, err error) {
	c.failed.Lock()
	first := c.failed.err == nil
	if first {
		c.failed.err = &datadir.ExitError{Code: code, Err: err}
	}
	c.failed.Unlock()
	if !first {
		return
	}
	c.logger.Error("this node cannot go on", "exit_code", code, "error", err)
	c.cfg.Fatal(code, err)
}

// over tells whether this node does nothing more: it is closing, or has failed.
func (c *Cluster) over() bool { return c.ctx.Err() != nil || c.failure() != nil }

func (c *Cluster) failure() error {
	c.failed.Lock()
	defer c.failed.Unlock()
	return c.failed.err
}
