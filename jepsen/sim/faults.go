package main

import (
	"fmt"
	"net/netip"
	"slices"
	"time"

	"penstock/cluster/datadir"
)

// machineFaults may overlap each other and all other steps.
var machineFaults = []kind{
	{name: "kill", targets: anyNodes, do: func(a *action) { crash(a, func(h *host) { h.kill("killed") }) }},
	{name: "power", targets: anyNodes, do: cutPower},
	{name: "restart", targets: oneNode, do: restart},
	{name: "partition", targets: peers, do: partition},
	{name: "partition-oneway", targets: peers, do: partitionOneWay},
	{name: "delay", targets: peers, do: delay},
	{name: "reset", targets: oneNode, do: reset},
	{name: "fsync-slow", targets: oneNode, do: slowDisk},
	{name: "fsync-fail", targets: oneNode, do: failDisk},
	{name: "disk-full", targets: oneNode, do: fillDisk},
	{name: "bucket-away", targets: onBucket, do: func(a *action) { troubleBucket(a, &a.bucket.away) }},
	{name: "bucket-flaky", targets: onBucket, do: func(a *action) { troubleBucket(a, &a.bucket.flaky) }},
}

// clockFault needs the channel whose windows end during the run.
var clockFault = kind{
	name:    "clocks",
	do:      stepClocks,
	targets: func(p plan) []string { return only(!p.Bucket, anyNodes(p)) },
}

func oneNode(p plan) []string {
	names := []string{"leader", "leader", "owner", "owner"}
	for i := range p.Nodes {
		names = append(names, fmt.Sprint("n", i+1))
	}
	return names
}

func anyNodes(p plan) []string { return append(oneNode(p), "all", "all") }
func peers(p plan) []string    { return only(p.Nodes > 1 && !p.Bucket, oneNode(p)) }

// onBucket favours the active node alone, because only then can the standby take over and fence it.
func onBucket(p plan) []string {
	return only(p.Bucket, append(anyNodes(p), "leader", "leader", "leader"))
}

func only(suits bool, targets []string) []string {
	if !suits {
		return nil
	}
	return targets
}

// crash ends the target nodes at the same instant. Two times in three, it first waits for one of the dangers on the first
// node.
func crash(a *action, end func(*host)) {
	var releases []func()
	done := make(chan struct{})
	crashNow := func() {
		for _, h := range a.hosts {
			releases = append(releases, h.hold(func() { end(h) }))
		}
		close(done)
	}

	t := pick(a.dice, dangers...)
	after := pick(a.dice, 0, a.upTo(time.Millisecond), a.upTo(30*time.Millisecond))
	t.spring = crashNow
	if after > 0 {
		t.spring = func() { time.AfterFunc(after, crashNow) }
	}

	h := a.hosts[0]
	moment := "at any moment"
	if a.oneIn(3) || !h.trap.CompareAndSwap(nil, &t) {
		crashNow()
	} else if sprung(h, &t, done) {
		moment = fmt.Sprintf("%v after the start of a %s of %q", after, t.kind, t.part)
	} else {
		crashNow()
	}

	a.confirm("%s", moment)
	a.lasting(releases...)
}

// sprung waits for the trap to fire, and reports whether it did. It removes the trap after five seconds.
func sprung(h *host, t *trap, done <-chan struct{}) bool {
	select {
	case <-done:
	case <-time.After(5 * time.Second):
		if h.trap.CompareAndSwap(t, nil) {
			return false
		}
		<-done
	}
	return true
}

func cutPower(a *action) {
	seed, keep := a.Uint64(), pick(a.dice, 0, 0, 0.5, 0.9)
	crash(a, func(h *host) { h.cutPower(seed, keep) })
}

// restart stops a node as SIGTERM would, and starts it again. Other faults may keep the drain from finishing.
func restart(a *action) {
	h := a.hosts[0]
	p := h.running()
	if p == nil {
		return
	}

	defer h.allow(0, datadir.ExitDrainFailed)()
	release := h.hold(p.stop)
	select {
	case <-p.life.Done():
		a.confirm("it has stopped")
	case <-time.After(time.Minute):
		a.violation(h.name, "it still runs a minute after SIGTERM")
	}

	a.lasting(release)
}

func (a *action) others(h *host) []*host { return without(a.run.hosts, h) }

func without(hosts []*host, h *host) []*host {
	return slices.DeleteFunc(slices.Clone(hosts), func(other *host) bool { return other == h })
}

// partition cuts the target off, alone or with a companion. Sometimes one node stays connected to both sides.
// Clients and destinations reach all nodes.
func partition(a *action) {
	near, far := a.hosts, a.others(a.hosts[0])
	a.Shuffle(len(far), func(i, j int) { far[i], far[j] = far[j], far[i] })
	if len(far) > 2 && a.oneIn(2) {
		near, far = []*host{near[0], far[0]}, far[1:]
	}
	if len(far) > 1 && a.oneIn(4) {
		far = far[1:]
	}

	heal := a.cut(near, far)
	a.confirm("%d nodes from %d", len(near), len(far))
	a.lasting(heal)
}

// cut stops all traffic between two groups of nodes until heal is called.
func (r *run) cut(near, far []*host) (heal func()) {
	var heals []func()
	for _, x := range near {
		for _, y := range far {
			heals = append(heals, r.net.Cut(x.ip, y.ip), r.net.Cut(y.ip, x.ip))
		}
	}

	return func() {
		for _, healLink := range heals {
			healLink()
		}
	}
}

func partitionOneWay(a *action) {
	var heals []func()
	deaf := a.oneIn(2)
	for _, other := range a.others(a.hosts[0]) {
		from, to := a.hosts[0].ip, other.ip
		if deaf {
			from, to = to, from
		}
		heals = append(heals, a.net.Cut(from, to))
	}

	a.confirm("it cannot %s", flags("receive", deaf, "send", !deaf))
	a.lasting(heals...)
}

func delay(a *action) {
	h := a.hosts[0]
	most := pick[time.Duration](a.dice, 20, 100, 300, 1000) * time.Millisecond

	var ends []func()
	for _, other := range a.others(h) {
		ends = append(ends, a.net.Delay(h.ip, other.ip, most), a.net.Delay(other.ip, h.ip, most))
	}

	a.confirm("up to %v", most)
	a.lasting(ends...)
}

// reset breaks the target's connections to peers and clients, again and again.
func reset(a *action) {
	h := a.hosts[0]
	others := []netip.Addr{clientIP}
	broken := 0
	for _, other := range a.others(h) {
		others = append(others, other.ip)
	}

	for end := time.Now().Add(a.For); time.Now().Before(end); time.Sleep(a.upTo(time.Second)) {
		broken += a.net.Reset(h.ip, pick(a.dice, others...))
	}
	if broken > 0 {
		a.confirm("%d connections", broken)
	}
}

func slowDisk(a *action) {
	h := a.hosts[0]
	most := pick[time.Duration](a.dice, 50, 300, 2000) * time.Millisecond

	h.slow.Add(int64(most))
	a.confirm("up to %v", most)
	a.lasting(func() { h.slow.Add(-int64(most)) })
}

func failDisk(a *action) {
	h := a.hosts[0]
	defer h.allow(datadir.ExitDisk)()
	h.failing.Add(1)
	a.confirm("every fsync fails")
	a.lasting(func() { h.failing.Add(-1) })
	time.Sleep(time.Second) // for the exit after the last failure
}

// fillDisk lets another program take the free space.
func fillDisk(a *action) {
	h := a.hosts[0]
	left := pick[int64](a.dice, 0, 100<<10, 1500<<10)
	defer h.allow(datadir.ExitDisk)()

	var taken int64
	h.locked(func() {
		h.disk.SetCapacity(h.capacity)
		free, _ := h.disk.FreeBytes("/")
		taken = max(min(free-left, h.capacity-1), 0)
		h.capacity -= taken
		h.disk.SetCapacity(h.capacity)
	})

	a.confirm("%d bytes are left", left)
	a.lasting(func() {
		h.locked(func() {
			h.capacity += taken
			h.disk.SetCapacity(h.capacity)
		})
	})
	time.Sleep(time.Second)
}

// stepClocks sets wall clocks wrong, and right again.
func stepClocks(a *action) {
	by := pick(a.dice, 20*time.Second, 10*time.Minute, 5*time.Hour) * pick[time.Duration](a.dice, 1, -1)

	// A majority of wrong clocks rightly moves the times of deliver_at, so only one node's may be wrong in such a plan.
	hosts := a.hosts
	if a.plan.hasDeliverAt() {
		if a.plan.Nodes < 3 {
			return
		}
		hosts = []*host{a.run.hosts[a.plan.Seed%uint64(a.plan.Nodes)]}
	}

	add := func(d time.Duration) {
		for _, h := range hosts {
			h.wallOffset.Add(int64(d))
		}
	}

	add(by)
	a.confirm("by %v", by)
	a.lasting(func() { add(-by) })
}
