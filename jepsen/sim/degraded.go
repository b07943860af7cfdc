package main

import (
	"cmp"
	"context"
	"fmt"
	"net/http"
	"net/netip"
	"slices"
	"time"

	"penstock/cluster/datadir"
	"penstock/jepsen/check"
	"penstock/jepsen/client"
)

// degradations are faults that last while every machine stays up. They run alone, so that nothing else can explain a
// cluster that makes no progress.
var degradations = []kind{
	{name: "slow-disks", targets: degradableOrAll, do: onHealthy(slowDisks), alone: true},
	{name: "slow-election", targets: degradableOrAll, do: onHealthy(slowElection), alone: true},
	{name: "blackhole", targets: degradableOrAll, do: onHealthy(blackhole), alone: true},
	{name: "lag", targets: degradable, do: onHealthy(lag), alone: true},
	{name: "no-route", targets: degradable, do: onHealthy(noRoute), alone: true},
	{name: "disk-pause", targets: degradableOrAll, do: onHealthy(pauseDisks), alone: true},
	{name: "overload", targets: degradable, do: onHealthy(overload), alone: true},
}

const (
	// progressChannel has only healthy events, and as many emitters as there are nodes, so that a degraded node is likely
	// to own one.
	progressChannel = "progress"
	// progressAddr is where that channel delivers. It has an address of its own, so that a node can lose its route there while
	// the checkers still see every attempt of the other channels.
	progressAddr = "127.0.0.97:80"
	// progressTimeout is the time in which a degraded cluster must acknowledge and deliver a new event.
	progressTimeout = time.Minute
)

// degradable excludes a log that may be full, and a flood, whose plan must stay short.
func degradable(p plan) []string { return only(!p.Tight && !p.Flood, spareVoters(p)) }

func degradableOrAll(p plan) []string {
	nodes := degradable(p)
	return append(nodes, slices.Repeat([]string{"all"}, len(nodes))...)
}

// drawDegradation gives one in three suitable plans a single such step, because it keeps all other steps waiting.
func (p *plan) drawDegradation(d dice) {
	k := pick(d, degradations...)
	targets := k.targets(*p)
	if len(targets) == 0 || !d.oneIn(3) {
		return
	}

	p.Steps = append(p.Steps, step{
		At:     d.upTo(p.Time),
		For:    pick[time.Duration](d, 10, 30, 30, 90) * time.Second,
		Kind:   k.name,
		Target: pick(d, targets...),
		Seed:   d.Uint64(),
	})
	slices.SortStableFunc(p.Steps, func(a, b step) int { return cmp.Compare(a.At, b.At) })

	// Other plans go below the minimum of wal.max_age, so that short runs erase. Here most appends to the slowest disks would then
	// start a segment, and the extra fsyncs would cost the nodes their leases.
	if k.name == "slow-election" && p.MaxAge > 0 {
		p.MaxAge = max(p.MaxAge, 2*time.Minute)
	}
}

// progressEmitters returns the emitters of the progress channel, which only a plan with a degradation or an interruption has.
func (p plan) progressEmitters() []emitter {
	probes := func(s step) bool {
		return slices.ContainsFunc(slices.Concat(degradations, interruptions), func(k kind) bool { return k.name == s.Kind })
	}
	if !slices.ContainsFunc(p.Steps, probes) {
		return nil
	}

	var emitters []emitter
	for i := range p.Nodes {
		emitters = append(emitters, emitter{Name: progressEmitter(i), Kind: "webhook", Batch: 1, Concurrency: 16, Budget: check.Days})
	}
	return emitters
}

func progressEmitter(i int) string { return fmt.Sprint(progressChannel, i) }

// onHealthy lets a degradation begin on a healthy cluster, and requires that every node works again afterwards.
func onHealthy(degrade func(*action)) func(*action) {
	return func(a *action) {
		if !a.until("the cluster is healthy before", a.healthy) {
			return
		}

		degrade(a)
		a.requireProgress("after", a.run.hosts)
	}
}

func slowDisks(a *action) {
	defer a.delayFsyncs(50, 100, 300, 450, 700)()
	a.keepProgressing(a.unaffected())
}

// slowElection takes the leader away while disks are slow, because a vote needs more fsyncs than a commit.
func slowElection(a *action) {
	defer a.delayFsyncs(100, 150, 300, 450, 700)()
	time.Sleep(a.upTo(5 * time.Second))

	leader := a.resolve("leader")[0]
	kill := func() { leader.kill("killed") }
	switch pick(a.dice, "stall", "restart", "stay down") {
	case "stall":
		leader.pauseFor(pick[time.Duration](a.dice, 2, 4) * time.Second)
	case "restart":
		leader.hold(kill)()
	case "stay down":
		release := leader.hold(kill)
		a.requireProgress("during", without(a.unaffected(), leader))
		release()
	}

	a.keepProgressing(a.unaffected())
}

// blackhole never heals or resets the dead connections, so the nodes have to replace them.
func blackhole(a *action) {
	dropped := 0
	for _, h := range a.hosts {
		for _, other := range a.others(h) {
			dropped += a.net.Blackhole(h.ip, other.ip)
		}
	}

	a.confirm("%d connections", dropped)
	a.keepProgressing(a.run.hosts)
}

// lag keeps one node seconds behind, through its disk or its network.
func lag(a *action) {
	if a.oneIn(3) {
		h := a.hosts[0]
		most := pick[time.Duration](a.dice, 2, 5) * time.Second
		for _, other := range a.others(h) {
			defer a.net.Delay(other.ip, h.ip, most)()
		}
		a.confirm("it receives up to %v late", most)
	} else {
		defer a.delayFsyncs(1000, 2000)()
	}

	a.keepProgressing(a.unaffected())
}

// noRoute drops all packets from one node to the destination of the progress channel.
func noRoute(a *action) {
	h := a.hosts[0]
	ledger, _ := a.anyClient().Ledger(a.ctx, progressChannel) // Without it, the step merely isn't counted.
	owns := slices.ContainsFunc(ledger.Emitters, func(row client.LedgerRow) bool { return row.Owner == h.nodeID() })

	defer a.net.Cut(h.ip, netip.MustParseAddrPort(progressAddr).Addr())()
	if owns {
		a.confirm("it owns an emitter")
	}
	a.keepProgressing(a.run.hosts)
}

// pauseDisks stops the disks for so long that their nodes exit, and leaves the rest to the supervisor.
func pauseDisks(a *action) {
	const pause = 15 * time.Second
	for _, h := range a.hosts {
		defer h.allow(datadir.ExitDisk)()
		h.pauseFor(pause)
	}

	a.confirm("for %v", pause)
	time.Sleep(pause + time.Second)
}

// delayFsyncs makes every fsync of the targets take the same one of these times, until end is called.
func (a *action) delayFsyncs(milliseconds ...int) (end func()) {
	set := func(takes time.Duration) {
		for _, h := range a.hosts {
			h.shortest.Store(int64(takes))
		}
	}

	takes := time.Duration(pick(a.dice, milliseconds...)) * time.Millisecond
	set(takes)
	a.confirm("each fsync takes %v", takes)
	return func() { set(0) }
}

// unaffected returns the nodes that are no worse off than any other. Only they have to accept events.
func (a *action) unaffected() []*host {
	if a.Target == "all" {
		return a.run.hosts
	}
	return a.others(a.hosts[0])
}

// keepProgressing requires progress again and again until the step's time is over, because a lag can grow.
func (a *action) keepProgressing(through []*host) {
	for end := time.Now().Add(a.For); ; time.Sleep(2 * time.Second) {
		last := !time.Now().Before(end)
		a.requireProgress("during", through)
		if last || a.failed() {
			return
		}
	}
}

// requireProgress records a violation unless a new event through each of the nodes is acknowledged and delivered in time.
func (a *action) requireProgress(when string, through []*host) {
	if a.failed() {
		return
	}

	ctx, cancel := context.WithTimeout(context.Background(), progressTimeout)
	defer cancel()

	results := make(chan error, len(through))
	for _, h := range through {
		go func() { results <- a.probe(ctx, h) }()
	}
	for range through {
		if err := <-results; err != nil {
			a.violation(a.Target, "no progress for %v %s %s: %v", progressTimeout, when, a.Kind, err)
		}
	}
}

// probe sends a new event through one node, and waits until every destination of the progress channel has it.
func (r *run) probe(ctx context.Context, h *host) error {
	const source = "/" + progressChannel
	id := fmt.Sprint(h.name, "-", r.clock.Now())
	event := fmt.Appendf(nil, `{"specversion":"1.0","id":%q,"source":%q,"type":%q,"data":{}}`, id, source, types[0])

	err := poll(ctx, func(ctx context.Context) error {
		return errorOf(r.clientOf(h).Do(ctx, http.MethodPost, "/v1/channels/"+progressChannel+"/events", nil, "application/cloudevents+json", event))
	})
	if err != nil {
		return fmt.Errorf("%s has acknowledged nothing: %w", h.name, err)
	}

	return poll(ctx, func(context.Context) error {
		for i := range r.plan.Nodes {
			if !r.destinations.hasSeen(progressEmitter(i), source+" "+id) {
				return fmt.Errorf("%s has not delivered the event %s", progressEmitter(i), id)
			}
		}
		return nil
	})
}
