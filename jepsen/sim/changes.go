package main

import (
	"cmp"
	"context"
	"fmt"
	"math/rand/v2"
	"net/url"
	"slices"
	"sync"
	"time"

	"penstock/client/apitype"
	"penstock/internal/loop"
	"penstock/jepsen/check"
	"penstock/jepsen/client"
	"penstock/jepsen/history"
	"penstock/jepsen/workload"
)

// In the step changesName, the operator changes an emitter's URL, transform, delay and selection together, rolls changes back,
// and pauses the emitter once. Events and replays follow within milliseconds, while the emitter still runs with its old settings.
// The step, its channel and its emitter share one name, and the other checks don't follow that channel.
const changesName = "changes"

var changesKind = kind{
	name:     changesName,
	harmless: true,
	targets:  func(p plan) []string { return only(!p.Tight && !p.Flood, []string{changesName}) },
	do:       makeChanges,
}

const (
	// labelName is the header and the query parameter that show which version of its settings a webhook has used.
	labelName = "Settings"

	changesPerStep = 6
	// maxTraffic limits the events that accompany one change, because a fault can make that take long.
	maxTraffic = 40
	// rejectedEvents is the number of events that become dead letters before the first change. Each is replayed at most once,
	// so that the checker knows which replay has caused an attempt.
	rejectedEvents = 3
)

// drawChanges gives the step to two in three suitable plans.
func (p *plan) drawChanges() {
	d := newDice(p.Seed ^ 1<<57) // its own dice, so that it does not shift the other draws
	if len(changesKind.targets(*p)) == 0 || d.oneIn(3) {
		return
	}

	p.Steps = append(p.Steps, step{At: d.upTo(p.Time * 2 / 3), Kind: changesName, Target: changesName, Seed: d.Uint64()})
	slices.SortStableFunc(p.Steps, func(a, b step) int { return cmp.Compare(a.At, b.At) })
}

// changesChannel returns the step's channel before the first change. A rejected event never holds up another one in it.
func changesChannel(s step) channel {
	d := newDice(^s.Seed)
	c := channel{
		Name:      changesName,
		Semantics: pick(d, "at-least-once", "at-least-once", "exactly-once", "at-most-once", "at-most-once"),
		Order:     pick(d, "none", "none", "key", "key", "total"),
	}
	c.Skip = c.Order == "total" || d.oneIn(2)

	e := emitter{Name: changesName, Kind: "webhook", Batch: 1, Concurrency: 1, Budget: check.Days, Label: "v0"}
	e.Types = types[:2]
	if !c.parks() {
		e.Batch = pick(d, 1, 1, 1, 5)
	}
	if c.Order != "total" {
		e.Concurrency = pick(d, 1, 16, 16)
	}

	c.Emitters = []emitter{e}
	return c
}

// changer is the step while it runs.
type changer struct {
	*action
	spec     channel
	versions []emitter

	mu       sync.Mutex
	known    check.Moment // without its time
	sent     uint64
	evidence check.Changes
}

func makeChanges(a *action) {
	c := &changer{action: a, spec: changesChannel(a.step)}
	c.evidence = check.Changes{AtMostOnce: c.spec.Semantics == "at-most-once", Events: map[string]*check.ChangedEvent{}}
	c.addVersion(c.spec.Emitters[0])

	if c.play() {
		c.confirm("%d events", len(c.evidence.Events))
		c.operator.mu.Lock()
		c.changed = &c.evidence
		c.operator.mu.Unlock()
	}

	c.until("its channel is deleted", func(ctx context.Context) error { return c.discardChannel(ctx, changesName) })
}

// play reports whether it has reached its end.
func (c *changer) play() bool {
	// Every version selects this type and this tenant.
	for i := range rejectedEvents {
		c.send(c.dice, history.Trait{Key: fmt.Sprint("rejected", i), Type: types[1], Tenant: tenants[1], Trouble: history.Rejected})
	}
	time.Sleep(time.Second)

	pauseAt := c.IntN(changesPerStep)
	for i := 0; i < changesPerStep && !c.failed(); i++ {
		if i == pauseAt {
			c.pauseAndResume()
		}

		letter, event := c.unreplayedLetter()
		c.underTraffic(func() { c.change(letter, event) })

		// Some changes come before the emitter has restarted for the previous one.
		time.Sleep(c.upTo(pick(c.dice, 0, time.Second, 3*time.Second)))
	}

	return !c.failed() && c.until("its events are resolved", c.resolved)
}

// underTraffic calls act while a producer sends events some milliseconds apart.
func (c *changer) underTraffic(act func()) {
	var producer sync.WaitGroup
	defer producer.Wait()
	acting, done := context.WithCancel(c.ctx)
	defer done()

	d := newDice(c.Uint64())
	producer.Go(func() {
		for n := 0; n < maxTraffic && loop.Sleep(acting, d.upTo(15*time.Millisecond)); n++ {
			c.sendAny(d)
		}
	})
	act()
}

// change applies the next version. As soon as that has returned, it sends an event, or replays the dead letter if there is one.
func (c *changer) change(letter string, event *check.ChangedEvent) {
	c.addVersion(c.drawVersion())
	if !c.until("the spec is applied", func(ctx context.Context) error {
		return errorOf(c.putSpec(ctx, c.node(), changesName, c.spec.spec(c.plan)))
	}) {
		return
	}
	c.learn(func(known *check.Moment) { known.Version++ })

	if event == nil || c.oneIn(3) {
		c.sendAny(c.dice)
		return
	}

	// Only the attempt matters, which fails again.
	event.Replayed = new(c.now())
	_ = postTo(c.ctx, c.node(), "/v1/dlq/replay", apitype.ActionRequest{IDs: []string{letter}, Reason: c.reason()}, nil)
}

// drawVersion returns new settings, or those from before the last change. Each change selects a type that the previous version
// did not, so such an event shows under which version it was accepted even if it raced with the change.
func (c *changer) drawVersion() emitter {
	n := len(c.versions)
	if n > 1 && c.oneIn(3) {
		return c.versions[n-2]
	}

	e := c.versions[0]
	e.Label = fmt.Sprint("v", n)
	e.Types = types[n%2:][:2]
	e.Tenants = pick(c.dice, nil, nil, nil, tenants[:2], tenants[1:])
	e.Transform.LeavesOut = pick(c.dice, nil, removable, removable[:1], removable[1:])
	e.Delay = pick(c.dice, 0, 0, 2*time.Second)
	return e
}

func (c *changer) addVersion(e emitter) {
	c.spec.Emitters = []emitter{e}
	c.versions = append(c.versions, e)
	c.evidence.Versions = append(c.evidence.Versions, check.Version{Label: e.Label, Selection: e.from(c.clock.Now()), Delay: e.Delay})
}

// pauseAndResume runs only once, because a resume with an unknown outcome could still end a second pause.
func (c *changer) pauseAndResume() {
	request := func(verb string) bool {
		return c.until("the emitter can "+verb, func(ctx context.Context) error {
			return postTo(ctx, c.node(), "/v1/emitters/"+changesName+"/"+changesName+"/"+verb, apitype.ReasonRequest{Reason: c.reason()}, nil)
		})
	}

	c.underTraffic(func() {
		paused := request("pause")
		c.learn(func(known *check.Moment) { known.Paused = paused })
		c.sendAny(c.dice)
	})
	time.Sleep(c.upTo(time.Second))

	c.evidence.ResumedAt = c.clock.Now()
	request("resume")
}

// unreplayedLetter returns a rejected event that has not been replayed yet, and the id of its dead letter. The event is nil if
// there is none, or if the cluster does not respond.
func (c *changer) unreplayedLetter() (id string, event *check.ChangedEvent) {
	query := url.Values{"channel": {changesName}}
	if c.spec.parks() {
		query.Set("state", "parked")
	}
	letters, _ := c.anyClient().AllDeadLetters(c.ctx, query)

	c.mu.Lock()
	defer c.mu.Unlock()
	for _, letter := range letters {
		for _, e := range c.evidence.Events {
			if letter.Rejected && e.Position == letter.Position && e.Trait.Trouble != "" && e.Replayed == nil {
				return letter.ID, e
			}
		}
	}
	return "", nil
}

// node prefers the leader, because a request that meets a change on a follower may wait until the emitter has restarted.
func (c *changer) node() *client.Client {
	i := slices.IndexFunc(c.clients, func(node *client.Client) bool { return node.Node == c.observer.Leader() })
	if i < 0 || rand.N(5) == 0 {
		return c.anyClient()
	}
	return c.clients[i]
}

func (c *changer) learn(update func(known *check.Moment)) {
	c.mu.Lock()
	defer c.mu.Unlock()
	update(&c.known)
}

func (c *changer) now() check.Moment {
	c.mu.Lock()
	defer c.mu.Unlock()

	now := c.known
	now.At = c.clock.Now()
	return now
}

func (c *changer) sendAny(d dice) {
	c.send(d, history.Trait{Key: fmt.Sprint("k", d.IntN(3)), Type: pick(d, types...), Tenant: pick(d, tenants...)})
}

// send sends one event until it is accepted. It takes the dice of the calling goroutine.
func (c *changer) send(d dice, t history.Trait) {
	c.mu.Lock()
	c.sent++
	p := workload.NewPayload(d.Rand, changesName, c.sent, t)
	c.mu.Unlock()

	batch := []object{{"specversion": "1.0", "id": p.ID(), "source": p.Source(), "type": p.Type, "subject": p.Key, "data": p}}
	e := &check.ChangedEvent{Trait: t, Sent: c.now()}
	e.Position, _ = c.ingest(c.node, batch)
	e.AckedAt = c.clock.Now()

	c.mu.Lock()
	defer c.mu.Unlock()
	c.evidence.Events[p.Source()+" "+p.ID()] = e
}

// resolved fails while any event but a parked one is pending. It undoes a pause that took effect late.
func (c *changer) resolved(ctx context.Context) error {
	var ledger apitype.Ledger
	if err := c.anyClient().GetJSON(ctx, "/v1/channels/"+changesName+"/ledger", nil, &ledger); err != nil {
		return err
	}
	c.resumeAll(ctx, ledger)

	var parked uint64
	if c.spec.parks() && !c.evidence.AtMostOnce {
		parked = rejectedEvents
	}
	if row := ledger.Emitters[0]; row.Pending > parked {
		return fmt.Errorf("deliveries are pending: %+v", row)
	}
	return nil
}
