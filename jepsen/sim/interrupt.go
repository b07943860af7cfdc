package main

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"net/http"
	"net/url"
	"slices"
	"sync"
	"time"

	"penstock/client/apitype"
	"penstock/cluster/datadir"
	"penstock/jepsen/history"
)

// interruptions take a node away within a few fsyncs of a handover or a change of members, and require that the others go on
// without it. Their target names the change.
var interruptions = []kind{
	// A linearizable read can make a leader step down, which hides a follower that it has stopped feeding. So this kind runs
	// before the clients begin.
	{name: "interrupt-idle", targets: changes, do: interrupt, first: true},
	{name: "interrupt", targets: changes, do: interrupt, alone: true},
	{name: loseVoterKind, targets: changes, do: interrupt, last: true},
}

// loseVoterKind is the interruption whose victim never returns.
const loseVoterKind = "lose-voter"

// The changes that a step can interrupt.
const (
	handover    = "handover"
	promotion   = "promotion"
	demotion    = "demotion"
	removal     = "removal"
	deadRemoval = "removal-of-dead" // the node has been killed before
	replacement = "replacement"     // a removal that follows a promotion, while another voter is down for both
)

// The Raft library logs these lines just before it stores the new term of a candidate, or the new members on a leader.
const (
	candidateLine = "entering candidate state"
	membersLine   = "updating configuration"
)

// changes returns those that leave enough voters to survive the loss of one.
func changes(p plan) []string {
	all := []string{handover, promotion}
	if p.Nodes > 3 {
		all = append(all, demotion, removal, deadRemoval, replacement)
	}
	return only(len(degradable(p)) > 0, all)
}

// drawInterruptions gives most suitable plans several such steps before the clients begin, where they cost little time. Some
// plans also get one under load, and half end with a lost voter.
func (p *plan) drawInterruptions() {
	d := newDice(p.Seed ^ 1<<60) // its own dice, so that it does not shift the other draws
	targets := changes(*p)
	if len(targets) == 0 {
		return
	}

	add := func(kind string, at time.Duration) {
		p.Steps = append(p.Steps, step{At: at, Kind: kind, Target: pick(d, targets...), Seed: d.Uint64()})
	}
	for range pick(d, 0, 4, 6, 6) {
		add("interrupt-idle", 0)
	}
	if d.oneIn(4) {
		add("interrupt", d.upTo(p.Time))
	}
	if d.oneIn(2) {
		add(loseVoterKind, p.Time)
	}
	slices.SortStableFunc(p.Steps, func(a, b step) int { return cmp.Compare(a.At, b.At) })
}

// change is a handover or a change of members that is ready to be requested.
type change struct {
	leader  *host
	subject *host  // takes over, or gains or loses its vote
	down    *host  // nil, or a node that was killed to prepare the change
	revive  func() // starts that node again

	requests sync.WaitGroup
}

// interrupt takes a victim away during a change, and requires progress without it. Afterwards all nodes are voters again.
func interrupt(a *action) {
	if !a.awaitDispensable(a.run.hosts...) {
		return
	}

	c, ok := a.prepareChange()
	defer c.revive()
	if !ok {
		return
	}

	removes := a.Target == removal || a.Target == deadRemoval || a.Target == replacement
	if removes {
		defer c.subject.allow(datadir.ExitRemoved)()
	}
	a.strike(c)

	// A request could undo the join while it runs, and a little longer if the victim has forwarded it across the healed cut.
	c.requests.Wait()
	if a.Target != handover {
		time.Sleep(2 * time.Second)
	}

	c.revive()
	if a.join(c.subject) && removes {
		c.subject.killAndStart() // a drain that began before the join would still end with an exit
	}
}

// prepareChange chooses the nodes, and does all that has to precede the change.
func (a *action) prepareChange() (*change, bool) {
	c := &change{revive: func() {}}
	findLeader := func(ctx context.Context) error {
		status, err := a.leaderStatus(ctx)
		if err == nil {
			c.leader = a.resolve(status.NodeID)[0]
		}
		return err
	}
	if !a.until("a node leads", findLeader) {
		return c, false
	}

	followers := a.others(c.leader)
	a.Shuffle(len(followers), func(i, j int) { followers[i], followers[j] = followers[j], followers[i] })
	c.subject = followers[0]
	takeDown := func(h *host) {
		c.down = h
		c.revive = sync.OnceFunc(h.hold(func() { h.kill("killed") }))
	}

	switch a.Target {
	case promotion:
		return c, a.demote(c.subject)
	case deadRemoval:
		takeDown(c.subject)
	case replacement:
		successor := followers[1]
		if !a.demote(successor) {
			return c, false
		}
		takeDown(followers[2])
		return c, a.join(successor)
	}
	return c, true
}

// strike cuts the victim off from some nodes at the moment when the change begins, and from all a few fsyncs later, when it
// usually kills it too. The victim returns once the others have made progress, unless the step loses it for good.
func (a *action) strike(c *change) {
	victim := c.leader
	if a.Target == handover && !a.oneIn(4) {
		victim = c.subject
	}
	survivors := without(a.others(victim), c.down)
	uninformed := pick(a.dice, survivors, without(survivors, c.subject), without(survivors, c.subject), some(a.dice, 2, survivors...))
	restarts := a.oneIn(4)

	// If the survivors are no majority of the old voters, the cluster can only go on after one of them has got the change.
	var witness *host
	if (a.Target == promotion && a.plan.Nodes == 3) || (a.Target == deadRemoval && a.plan.Nodes == 4) {
		witness = pick(a.dice, survivors...)
		uninformed = without(uninformed, witness)
	}

	var healFirstCut func()
	if !a.beginChange(c, func() { healFirstCut = a.cut([]*host{victim}, uninformed) }) {
		return
	}
	defer healFirstCut()

	after := a.upTo(6*a.plan.Fsync + time.Millisecond)
	time.Sleep(after)
	if witness != nil && !a.awaitChange(c, witness, restarts) {
		return
	}

	defer a.takeAway(victim)()
	a.confirm("%s is gone %v into the change for %s, and could not tell %d nodes", victim.name, after, c.subject.name, len(uninformed))
	a.compareVoters(survivors)

	if a.Target == replacement {
		c.revive()
	}
	if restarts {
		time.Sleep(a.upTo(2 * time.Second))
		pick(a.dice, survivors...).killAndStart()
	}
	a.requireProgress("during", without(survivors, c.subject))
}

// takeAway cuts the victim off, and usually kills it, until bringBack is called. That leaves a lost voter down, unless a job
// may need its history, or the run has failed, because a cluster without a leader would then break most other checks too.
func (a *action) takeAway(victim *host) (bringBack func()) {
	// Reset the connections, because a cut alone would only delay what the victim has sent.
	heal := a.cut([]*host{victim}, a.others(victim))
	for _, h := range a.others(victim) {
		a.net.Reset(victim.ip, h.ip)
		a.net.Reset(h.ip, victim.ip)
	}

	forGood := a.Kind == loseVoterKind
	if !forGood && a.oneIn(4) {
		return heal
	}

	release := victim.hold(func() { victim.kill("killed") })
	return func() {
		heal()
		if forGood && !a.failed() && !a.jobMayNeed(victim) {
			a.lost.Store(victim)
			return
		}
		release()
	}
}

// jobMayNeed reports whether a job is unfinished while the other nodes lack some of the history. The job then rightly waits for the
// victim, which may be the only node that has it (P17).
func (a *action) jobMayNeed(victim *host) bool {
	lacksHistory := func(s apitype.Cluster) bool { return s.BaseIndex+1 > max(s.Horizon, firstPayload) }
	for _, h := range a.others(victim) {
		if !lacksHistory(a.statusOf(h)) {
			return false
		}
	}

	var list struct{ Jobs []history.Job }
	err := a.clientOf(a.others(victim)[0]).GetJSON(a.ctx, "/v1/jobs", nil, &list)
	return err == nil && slices.ContainsFunc(list.Jobs, func(j history.Job) bool { return j.State == "running" || j.State == "paused" })
}

// compareVoters notes the rare state in which the nodes have different voters.
func (a *action) compareVoters(hosts []*host) {
	counts := map[int]bool{}
	for _, h := range hosts {
		voters := slices.DeleteFunc(a.statusOf(h).Members, func(m apitype.Member) bool { return m.Suffrage != "voter" })
		counts[len(voters)] = true
	}
	if len(counts) > 1 {
		a.reach(votersDisputed)
	}
}

// beginChange repeats the request until Raft begins the change, and calls then at that very moment. It does not wait for the
// change to end. It returns false if the change has not begun after some tries, as when another node has become the leader.
func (a *action) beginChange(c *change, then func()) bool {
	begun := make(chan struct{})
	moment := &cue{host: c.leader.name, line: membersLine, spring: func() { then(); close(begun) }}

	id := c.subject.nodeID()
	method, path, body := http.MethodPost, "/v1/cluster/members", ""
	var query url.Values
	switch a.Target {
	case handover:
		moment.host, moment.line = c.subject.name, candidateLine
		path, body = "/v1/cluster/transfer", fmt.Sprintf(`{"to":%q}`, id)
	case promotion:
		body = fmt.Sprintf(`{"id":%q,"suffrage":"voter"}`, id)
	case demotion:
		path, body = path+"/"+id+"/demote", fmt.Sprintf(`{"force":true,"reason":%q}`, a.reason())
	default:
		method, path = http.MethodDelete, path+"/"+id
		query = url.Values{"force": {"1"}, "reason": {a.reason()}}
	}

	a.logs.cue.Store(moment)
	for range 10 {
		c.requests.Go(func() { a.clientOf(c.leader).Do(a.ctx, method, path, query, "application/json", []byte(body)) })
		select {
		case <-begun:
			return true
		case <-time.After(2 * time.Second):
		}
	}

	if a.logs.cue.CompareAndSwap(moment, nil) {
		return false
	}
	<-begun
	return true
}

// awaitChange returns true within a millisecond after the witness has stored the change. It gives up after five seconds.
//
// A node that starts waits for a majority of the last voters that it or a peer knows to be committed. So if one is going to
// restart, the witness must also have applied the change. Otherwise that node would wait for the victim.
func (a *action) awaitChange(c *change, witness *host, applied bool) bool {
	var index uint64 // at or after the change
	for end := time.Now().Add(5 * time.Second); time.Now().Before(end); time.Sleep(time.Millisecond) {
		status := a.statusOf(witness)
		member, _ := status.Member(c.subject.nodeID())
		if votes := member.Suffrage == "voter"; index == 0 && votes == (a.Target == promotion) {
			index = status.LastIndex
		}
		if index > 0 && (!applied || status.AppliedIndex >= index) {
			return true
		}
	}
	return false
}

// caughtUp fails unless all nodes have stored the entries that any of them had applied. It makes no linearizable read.
func (r *run) caughtUp(ctx context.Context) error {
	applied := r.observer.Highest()
	statuses, err := r.statuses(ctx)
	for _, s := range statuses {
		if s.LastIndex < applied {
			err = errors.Join(err, fmt.Errorf("the log of %s ends at %d, but another node has applied %d", s.NodeID, s.LastIndex, applied))
		}
	}
	return err
}
