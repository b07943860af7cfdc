package main

import (
	"context"
	"errors"
	"fmt"
	"math"
	"math/rand/v2"
	"net"
	"net/http"
	"net/netip"
	"path/filepath"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"penstock/client/apitype"
	"penstock/cluster/datadir"
	"penstock/internal/testkit/simnet"
	"penstock/jepsen/check"
	"penstock/jepsen/client"
	"penstock/jepsen/history"
	"penstock/jepsen/workload"
)

// The times in which a cluster must be back after the last fault has ended.
const (
	healthTimeout = time.Minute
	// feedTimeout is for the first entries of a follower that is behind. It allows for a request on a dead connection, and
	// for Raft's longest backoff, which take 10 s each.
	feedTimeout = 30 * time.Second
	// resolveTimeout allows for the longest backoff, twice, because a parked event may hold back another.
	resolveTimeout = 15 * time.Minute
)

var clientIP = netip.MustParseAddr("127.0.0.98")

// run is one plan being played, inside one bubble.
type run struct {
	plan plan
	dir  string // for the histories and the nodes' log

	began   time.Time
	clock   history.Clock
	net     *simnet.Net
	bucket  *store
	backups *backups
	logs    *logs
	hosts   []*host
	clients []*client.Client                                                  // one for each host
	dial    func(ctx context.Context, network, addr string) (net.Conn, error) // of the clients

	env           *workload.Env
	destinations  *destinations
	upstreams     map[string]*upstream // by channel
	offsetWriters []*workload.OffsetWriter
	*operator
	loaded   atomic.Bool // the clients have begun
	unpinned atomic.Bool // a step has removed cluster.max_feature_level
	restored atomic.Bool
	lost     atomic.Pointer[host] // a voter that is down for good, or nil
	cutAt    int64                // the time on clock at which a first step had cut the log, or 0

	observer      *workload.Observer
	observations  *history.Writer[history.Observation]
	stopObserving func()
	discards      []check.DiscardCount // owned by watchDiscards until stopObserving
	parksFrom     int64                // owned by watchLevel until stopObserving

	rolledBack atomic.Bool      // all disks have gone back to older copies
	rollbacks  []check.Rollback // owned by playEpilogue

	volumeTurn chan struct{} // see reserveVolumes

	final  check.Final // owned by play
	events struct {
		sync.Mutex
		faults  []history.Fault
		reached map[string]bool
	}
}

// runsBegin is the virtual time at which each run starts. A bubble begins in 2000.
var runsBegin = time.Date(2030, 1, 1, 0, 0, 0, 0, time.UTC)

func newRun(p plan, dir string) *run {
	r := &run{
		plan:      p,
		dir:       dir,
		began:     time.Now(),
		clock:     history.NewClock(),
		net:       simnet.New(p.Seed),
		bucket:    newStore(),
		upstreams: map[string]*upstream{},
		operator:  newOperator(p),
		parksFrom: math.MaxInt64,
	}

	r.events.reached = map[string]bool{}
	r.volumeTurn = make(chan struct{}, 1)
	r.logs = newLogs(r)
	r.destinations = newDestinations(r)
	r.backups = newBackups(r)
	r.dial = dialWithTimeout(r.net.Start(clientIP))

	for i := range p.Nodes {
		h := newHost(r, i)
		r.hosts = append(r.hosts, h)
		r.clients = append(r.clients, client.NewDial(h.name, "http://"+h.config().Node.HTTP, 12*time.Second, r.dial))
		if p.Bucket {
			h.allow(datadir.ExitFenced)
		}
	}

	for _, c := range p.Channels {
		if c.Source {
			r.upstreams[c.Name] = newUpstream(r, c)
		}
	}

	r.env = &workload.Env{
		Clients:          r.clients,
		Clock:            r.clock,
		Dir:              filepath.Join(dir, "history"),
		Seed:             p.Seed,
		QueuesIgnoreHeld: true, // so that a restore meets messages that wait or are leased
	}
	r.observations = made(history.Create[history.Observation](filepath.Join(dir, "observations.jsonl")))
	r.observer = workload.NewObserver(r.clock, r.observations)

	for _, addr := range []string{destinationAddr, progressAddr} {
		receiver := r.net.Start(netip.MustParseAddrPort(addr).Addr())
		go http.Serve(made(receiver.Listen(net.ListenConfig{}, addr)), r.destinations)
	}
	return r
}

// dialWithTimeout returns a dialer that times out after a second, because a machine without power never responds.
func dialWithTimeout(p *simnet.Process) func(context.Context, string, string) (net.Conn, error) {
	return func(ctx context.Context, _, addr string) (net.Conn, error) {
		return p.Dial(ctx, &net.Dialer{Timeout: time.Second}, addr)
	}
}

// play runs the plan, lets the cluster heal, and returns the evidence. It leaves goroutines behind.
func (r *run) play() check.Input {
	for _, h := range r.hosts {
		h.wallOffset.Store(int64(r.plan.FirstClocks))
		h.start()
	}
	r.observe()

	apply := func(ctx context.Context) error { return workload.Apply(ctx, r.clients, r.plan.specs()) }
	if r.within("cluster forms", healthTimeout, r.healthy) && r.within("channels exist", healthTimeout, apply) {
		r.correctClocks()
		r.takeFirstSteps()
		r.underLoad()
		r.checkResponses()
		r.resolve()
		r.readAll()
		r.backups.check()
	}

	r.stopObserving()
	in := r.evidence()
	r.playEpilogue(&in)
	return in
}

// correctClocks sets the clocks right, and gives the calendar time to follow. The cluster's time stays off for the whole
// run, so an event is early or late if any code takes one for the other.
func (r *run) correctClocks() {
	if r.plan.FirstClocks == 0 {
		return
	}
	for _, h := range r.hosts {
		h.wallOffset.Store(0)
	}
	time.Sleep(35 * time.Second)
}

// underLoad takes the steps, and sees the cluster heal, while the clients work.
func (r *run) underLoad() {
	var clients sync.WaitGroup
	stop, endWork := context.WithCancel(context.Background())
	last, endRetries := context.WithCancel(context.Background())
	defer endRetries()

	r.loaded.Store(true)
	r.startClients(&clients, stop, last)
	reuser := &reuser{run: r, acknowledged: map[string]string{}}
	if r.plan.reusesIDs() {
		clients.Go(func() { reuser.send(stop) })
	}
	clients.Go(func() { r.backups.disturb(stop) })
	clients.Go(func() { r.backups.changeKeysAndClone(stop) })
	clients.Go(func() { r.backups.watchSaved(stop) })

	r.takeSteps()
	r.within("all healthy", healthTimeout, r.healthy)
	r.awaitLevel()
	endWork()

	// Keep the destinations failing a little longer, because the last healthy events must arrive in time despite that.
	time.Sleep(6 * time.Second)
	r.destinations.locked(func() { r.destinations.fixed = true })
	r.correctSpecs()

	// An attempt that is still running may be the last one of its event.
	time.Sleep(2 * attemptTimeout)
	for _, name := range r.plan.judged() {
		r.resendHeld(last, name) // a parked key may have filled the log, and so hold up the writers
	}

	if r.plan.Flood {
		r.within("flood deleted", healthTimeout, r.endFlood)
	}

	defer time.AfterFunc(r.bound(resolveTimeout), endRetries).Stop()
	clients.Wait()
	if r.plan.reusesIDs() {
		r.within("events with reused ids stored", healthTimeout, reuser.check)
	}
	r.within("writers settled", 0, func(context.Context) error {
		if left := r.env.Unsettled(); len(left) > 0 {
			return fmt.Errorf("given up: %v", left)
		}
		return nil
	})
}

// resolve waits until nothing is pending any more.
func (r *run) resolve() {
	r.within("sources read", resolveTimeout, r.sourcesRead)
	r.within("deliveries resolved", resolveTimeout+r.plan.longestDelay(), func(ctx context.Context) error {
		for _, name := range r.plan.judged() {
			var l apitype.Ledger
			if err := r.anyClient().GetJSON(ctx, "/v1/channels/"+name+"/ledger", nil, &l); err != nil {
				return err
			}

			r.resumeAll(ctx, l)
			r.resendHeld(ctx, name)
			if i := slices.IndexFunc(l.Emitters, func(row apitype.LedgerRow) bool { return row.Pending > 0 }); i >= 0 {
				time.Sleep(time.Second)
				return fmt.Errorf("deliveries are pending: %+v", l.Emitters[i])
			}
		}
		return nil
	})

	r.within("jobs ended", resolveTimeout, r.jobsEnded)
	r.scheduleResumes()

	// A copy rightly stops before a small log gets short of space.
	if !r.plan.Tight && !r.plan.Bucket {
		r.within("history copied", copyTimeout, r.historyCopied)
	}
}

// within polls a condition, and records whether it came true in time.
func (r *run) within(name string, bound time.Duration, try func(context.Context) error) bool {
	began := time.Now()
	ctx, cancel := context.WithTimeout(context.Background(), r.bound(bound))
	defer cancel()
	err := poll(ctx, try)

	l := check.Liveness{Name: name, Took: int64(time.Since(began)), Bound: int64(r.bound(bound)), OK: err == nil}
	if err != nil {
		l.Note = err.Error()
	}

	r.final.Liveness = append(r.final.Liveness, l)
	return l.OK
}

// bound shortens a time limit once the run has failed, because waiting longer would reveal nothing new.
func (r *run) bound(full time.Duration) time.Duration {
	if r.failed() || slices.ContainsFunc(r.final.Liveness, func(l check.Liveness) bool { return !l.OK }) {
		return min(full, 20*time.Second)
	}
	return full
}

// healthy fails unless every node is a ready voter without damage, except that a lost one only has to remain a voter.
// On a bucket, the active node must be ready.
func (r *run) healthy(ctx context.Context) error {
	if r.plan.Bucket {
		if len(r.serving(ctx)) == 0 {
			return errors.New("no node is ready")
		}
		return nil
	}

	lost := r.lost.Load()
	for _, c := range r.liveClients() {
		var s apitype.Cluster
		if err := errors.Join(errorOf(c.Do(ctx, http.MethodGet, "/readyz", nil, "", nil)), c.GetJSON(ctx, "/v1/cluster", nil, &s)); err != nil {
			return fmt.Errorf("%s: %w", c.Node, err)
		}

		lacks := func(m apitype.Member) bool {
			isLost := lost != nil && m.ID == lost.nodeID()
			return m.Suffrage != "voter" || (!m.PayloadComplete && !isLost)
		}
		if s.InDoubt || s.DamagedEntries > 0 || len(s.Members) != len(r.hosts) || slices.ContainsFunc(s.Members, lacks) {
			return fmt.Errorf("%s: in doubt %t, %d damaged entries, members %+v", c.Node, s.InDoubt, s.DamagedEntries, s.Members)
		}
	}
	return nil
}

// liveClients returns the clients of all nodes but a lost one.
func (r *run) liveClients() []*client.Client {
	lost := r.lost.Load()
	return slices.DeleteFunc(slices.Clone(r.clients), func(c *client.Client) bool { return lost != nil && c.Node == lost.name })
}

// serving returns the nodes that must serve reads: all live ones, or on a bucket the active node.
func (r *run) serving(ctx context.Context) []*client.Client {
	return slices.DeleteFunc(r.liveClients(), func(c *client.Client) bool { return r.plan.Bucket && !c.Ready(ctx) })
}

func (r *run) leaderStatus(ctx context.Context) (s apitype.Cluster, err error) {
	for _, c := range r.clients {
		if leader := r.observer.Leader(); c.Node == leader || leader == "" {
			s = apitype.Cluster{}
			if c.GetJSON(ctx, "/v1/cluster", nil, &s) == nil && s.Lease && s.State == "leader" {
				return s, nil
			}
		}
	}
	return s, errors.New("no node leads")
}

// observe asks each node for its state once a second, until stopObserving.
func (r *run) observe() {
	var following sync.WaitGroup
	ctx, cancel := context.WithCancel(context.Background())
	for _, c := range r.clients {
		following.Go(func() { r.observer.Follow(ctx, c, r.plan.stretched(time.Second)) })
	}
	following.Go(func() { r.watchDiscards(ctx) })
	following.Go(func() { r.watchLevel(ctx) })

	r.stopObserving = func() {
		cancel()
		following.Wait()
	}
}

// anyClient prefers the active node of a bucket, because the standby rejects everything.
func (r *run) anyClient() *client.Client {
	if i := slices.IndexFunc(r.hosts, func(h *host) bool { return r.plan.Bucket && h.name == r.observer.Leader() }); i >= 0 {
		return r.clients[i]
	}

	live := r.liveClients()
	return live[rand.N(len(live))]
}

func (r *run) clientOf(h *host) *client.Client { return r.clients[slices.Index(r.hosts, h)] }

func (r *run) hostAt(ip string) *host {
	return r.hosts[slices.IndexFunc(r.hosts, func(h *host) bool { return h.ip.String() == ip })]
}

// note adds a line to the history of faults.
func (r *run) note(f history.Fault) {
	r.events.Lock()
	defer r.events.Unlock()
	f.T = r.clock.Now()
	r.events.faults = append(r.events.faults, f)
	r.logs.write("sim", fmt.Sprint(f.Kind, " ", f.Targets, " ", f.Phase, " ", f.Detail))
}

// violation records a forbidden reaction of the product.
func (r *run) violation(who, format string, args ...any) {
	r.note(history.Fault{Phase: history.Violation, Targets: []string{who}, Detail: fmt.Sprintf(format, args...)})
}

func (r *run) failed() bool {
	r.events.Lock()
	defer r.events.Unlock()
	return slices.ContainsFunc(r.events.faults, func(f history.Fault) bool { return f.Phase == history.Violation })
}

// reach records that the run has reached a rare state. The empty string is never reported.
func (r *run) reach(state string) {
	r.events.Lock()
	defer r.events.Unlock()
	r.events.reached[state] = true
	if state == loggedStates[installLine] && r.events.reached[eventsCarried] {
		r.events.reached[installedWithCarried] = true
	}
}
