package main

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"math"
	"net/http"
	"net/url"
	"slices"
	"sync"
	"time"

	"penstock/client/apitype"
	"penstock/jepsen/check"
	"penstock/jepsen/client"
	"penstock/jepsen/history"
)

// operatorActions change specs and send events again, whatever faults act meanwhile.
var operatorActions = []kind{
	{name: "select", targets: anyEmitter, do: reselect},
	{name: "transform", targets: transformable, do: retransform},
	{name: "resize", targets: anyEmitter, do: resize},
	{name: "replace-emitter", targets: anyEmitter, do: replaceEmitter},
	{name: "pause", targets: anyEmitter, do: pause},
	{name: "purge", targets: purgeable, do: purgeAll},
	{name: "purge-type", targets: purgeable, do: purgeType},
	{name: "purge-key", targets: purgeableByName, do: purgeKey},
	{name: "purge-one", targets: purgeableByName, do: purgeOne},
	{name: "replay", targets: replayable, do: replayByID, harmless: true},
	{name: "discard", targets: replayable, do: discard, harmless: true},
	{name: "discard-group", targets: replayable, do: discardGroup, harmless: true},
	{name: "retry", targets: anyEmitter, do: retryEmitter, harmless: true},
	{name: "diagnose", targets: anyEmitter, do: diagnose, harmless: true},
	{name: "monitor", targets: anyEmitter, do: monitor, harmless: true},
	{name: "job-letters", targets: replayable, do: replayLetters, harmless: true},
	{name: "job-delivered", targets: rangeReplayable, do: replayDelivered, harmless: true},
	{name: "job-one-event", targets: replayable, do: replayOne, harmless: true},
}

func anyEmitter(p plan) []string { return p.emitters(func(channel, emitter) bool { return true }) }

// takesReplays reports whether an emitter allows replays, and has a destination that records them.
func (c channel) takesReplays(e emitter) bool {
	return e.Kind != "file" && c.Semantics != "at-most-once"
}

// rangeReplayable also has the emitters with delays or expiry. A range without reschedule appends no copies there.
func rangeReplayable(p plan) []string {
	timed := p.emitters(func(c channel, e emitter) bool { return c.takesReplays(e) && (c.delays() || c.expires()) })
	return append(replayable(p), slices.Repeat(timed, 3)...)
}

// replayable prefers the emitters that are likely to have dead letters. It leaves out the channels with delays, because
// the checkers do not know the copies that the replay of a dead letter appends. It leaves out those with expiry, because the
// checkers could not tell an operator's replay by id or discard from a late attempt or an early expiry.
func replayable(p plan) []string {
	may := func(c channel, e emitter) bool { return c.takesReplays(e) && !c.delays() && !c.expires() }
	likely := p.emitters(func(c channel, e emitter) bool { return may(c, e) && (c.Invalid || len(c.Troubles) > 0) })
	return append(p.emitters(may), slices.Repeat(likely, 4)...)
}

// operator remembers what it has asked of the cluster.
type operator struct {
	mu        sync.Mutex
	specs     map[string]channel            // as last applied
	contracts map[string]*check.EmitterInfo // by emitter
	actions   []*history.Action
	recovered []check.Recovery
	changed   *check.Changes
	incident  *incident // once its events have failed
	busy      map[string]bool
}

func newOperator(p plan) *operator {
	o := &operator{specs: map[string]channel{}, contracts: map[string]*check.EmitterInfo{}, busy: map[string]bool{}}
	for _, c := range p.Channels {
		o.specs[c.Name] = c
		for _, e := range c.Emitters {
			info := c.contract(p, e)
			info.Selections = []check.Selection{e.from(0)}
			o.contracts[e.Name] = &info
		}
	}
	return o
}

func (e emitter) from(t int64) check.Selection {
	return check.Selection{
		From:      t,
		Until:     math.MaxInt64,
		Types:     e.Types,
		Tenants:   e.Tenants,
		Lenient:   e.Lenient,
		None:      e.Draining,
		Transform: e.Transform,
	}
}

// begin marks the named action as running. It returns false if it already is, because an operator would not start a second
// one.
func (o *operator) begin(name string) bool {
	o.mu.Lock()
	defer o.mu.Unlock()
	was := o.busy[name]
	o.busy[name] = true
	return !was
}

func (o *operator) end(name string) {
	o.mu.Lock()
	defer o.mu.Unlock()
	delete(o.busy, name)
}

// channel returns the present spec of the target's channel, and the target's place in it.
func (a *action) channel() (channel, int) {
	a.operator.mu.Lock()
	defer a.operator.mu.Unlock()
	c := a.specs[a.contracts[a.Target].Channel]
	c.Emitters = slices.Clone(c.Emitters)
	return c, slices.IndexFunc(c.Emitters, func(e emitter) bool { return e.Name == a.Target })
}

// record starts an action with an unknown outcome. Only this step changes it, and the checkers read it after all steps.
func (a *action) record(kind history.ActionKind) *history.Action {
	c, _ := a.channel()
	record := &history.Action{Kind: kind, From: a.clock.Now(), To: math.MaxInt64, Channel: c.Name, Emitter: a.Target}

	a.operator.mu.Lock()
	defer a.operator.mu.Unlock()
	a.actions = append(a.actions, record)
	return record
}

func (a *action) reason() string { return fmt.Sprint("step ", a.id) }

// errUnknown marks a request that may still take effect.
var errUnknown = errors.New("unknown outcome")

func errorOf(a client.Response) error {
	switch a.Outcome {
	case client.Done:
		return nil
	case client.Unknown:
		return fmt.Errorf("%w: %s", errUnknown, a.Error())
	}
	return errors.New(a.Error())
}

// post sends one request to any node. response may be nil.
func (r *run) post(ctx context.Context, path string, request, response any) error {
	return postTo(ctx, r.anyClient(), path, request, response)
}

func postTo(ctx context.Context, node *client.Client, path string, request, response any) error {
	body, err := json.Marshal(request)
	must(err)

	a := node.Do(ctx, http.MethodPost, path, nil, "application/json", body)
	if a.Outcome != client.Done || response == nil {
		return errorOf(a)
	}
	return json.Unmarshal(a.Body, response)
}

func reselect(a *action) {
	a.changeSpec(func(c *channel, i int) { c.Emitters[i].selection = drawSelection(a.dice) })
}

// resize changes the size of batches and the concurrency. The batches that exist must keep their members, unless a
// webhook now sends single events.
func resize(a *action) {
	a.changeSpec(func(c *channel, i int) {
		e := &c.Emitters[i]
		drawn := c.drawEmitter(a.dice, "")
		e.Concurrency = drawn.Concurrency
		if e.DueAt == nil { // deliver_at needs single events
			e.Batch = drawn.Batch
		}
	})
}

// replaceEmitter drains an emitter, and adds its successor. On an ordered channel that takes two changes, because a single one
// may be refused, or hold the successor for as long as an event fails. The step successionName covers that case.
func replaceEmitter(a *action) {
	add := func(c *channel, _ int) {
		c.Emitters = append(c.Emitters, c.drawEmitter(a.dice, fmt.Sprint(a.Target, "-then", a.id)))
	}
	drain := func(c *channel, i int) { c.Emitters[i].Draining = true }

	if c, _ := a.channel(); c.Order != "none" {
		a.changeSpec(add)
		a.changeSpec(drain)
		return
	}
	a.changeSpec(func(c *channel, i int) {
		drain(c, i)
		add(c, i)
	})
}

// changeSpec applies change to the channel's spec. It does nothing while another step changes the channel.
func (a *action) changeSpec(change func(c *channel, target int)) {
	c, _ := a.channel()
	if !a.begin("spec " + c.Name) {
		return
	}
	defer a.end("spec " + c.Name)
	a.applySpec(change)
}

// putSpec uses If-Match, so that a request which timed out cannot undo a later change.
func (a *action) putSpec(ctx context.Context, node *client.Client, channel string, spec []byte) client.Response {
	path := "/v1/channels/" + channel
	current := node.Do(ctx, http.MethodGet, path, nil, "", nil)
	if current.Outcome != client.Done {
		return current
	}

	header := http.Header{"If-Match": {current.Header.Get("ETag")}, "Content-Type": {"application/json"}}
	return node.DoWith(ctx, http.MethodPut, path, url.Values{"reason": {a.reason()}}, header, spec)
}

// applySpec applies change to the channel's spec, and tells the checkers.
func (a *action) applySpec(change func(c *channel, target int)) {
	if c, i := a.channel(); !c.Emitters[i].Draining {
		a.applyEvenIfDraining(change)
	}
}

func (a *action) applyEvenIfDraining(change func(c *channel, target int)) {
	c, i := a.channel()
	change(&c, i)
	record := a.record(history.Spec)

	var applied apitype.Applied
	if !a.until("the spec is applied", func(ctx context.Context) error {
		response := a.putSpec(ctx, a.anyClient(), c.Name, c.spec(a.plan))
		if response.Outcome != client.Done {
			return errorOf(response)
		}
		return json.Unmarshal(response.Body, &applied)
	}) {
		return
	}

	record.To = a.clock.Now()
	if applied.Changed {
		record.Reason = a.reason()
	}
	a.noteSpec(c, *record)
	a.confirm("%+v", c.Emitters[i].selection)
}

// noteSpec tells the checkers the new selection of the action's emitter, and the contract of an emitter that it has added.
func (a *action) noteSpec(c channel, change history.Action) {
	a.operator.mu.Lock()
	defer a.operator.mu.Unlock()

	a.specs[c.Name] = c
	for _, e := range c.Emitters {
		info := a.contracts[e.Name]
		if info == nil {
			info = new(c.contract(a.plan, e))
			info.Selections = []check.Selection{{None: true, Transform: e.Transform}}
			info.Passing = true
			a.contracts[e.Name] = info
		} else if e.Name != a.Target {
			continue
		}

		if e.Kind == "webhook" && e.Batch == 1 && info.BatchEvents > 1 {
			info.SplitsBatches = true
			info.FailsUnsent = true
		}

		if c.holdsFailures() && !info.HoldsFailures {
			info.HoldsFailures = true
			info.HoldsFrom = change.To
		}

		info.BatchEvents = max(info.BatchEvents, e.Batch)
		info.Concurrency = max(info.Concurrency, e.Concurrency)
		info.Prompt = min(info.Prompt, c.contract(a.plan, e).Prompt)

		if c.Garbled && e.Transform.Strict && !info.Selections[len(info.Selections)-1].Transform.Strict {
			info.FailsUnsent = true
		}

		info.Selections[len(info.Selections)-1].Until = change.To
		info.Selections = append(info.Selections, e.from(change.From))
		info.Passing = info.Passing || e.Draining
	}
}

// pause pauses an emitter for a while and then resumes it. After an unknown outcome the emitter is never paused again,
// because that request may still take effect.
func pause(a *action) { a.pauseAnd(func() {}) }

// pauseAnd pauses the target for the time of the step, and calls atEnd before it resumes it.
func (a *action) pauseAnd(atEnd func()) {
	c, _ := a.channel()
	if !a.begin("pause " + a.Target) {
		return
	}

	sure := true
	set := func(verb string) bool {
		return a.until("the emitter can "+verb, func(ctx context.Context) error {
			err := a.post(ctx, "/v1/emitters/"+c.Name+"/"+a.Target+"/"+verb, apitype.ReasonRequest{Reason: a.reason()}, nil)
			sure = sure && !errors.Is(err, errUnknown)
			if now, i := a.channel(); now.Emitters[i].Draining && err != nil && a.isRemoved(ctx, c.Name) {
				sure = false
				return nil
			}
			return err
		})
	}

	record := a.record(history.Pause)
	if set("pause") && sure {
		record.To, record.Reason = a.clock.Now(), a.reason()
		a.confirm("paused")
	}

	a.lasting()
	atEnd()
	record.Until = a.clock.Now()
	if set("resume") && sure {
		a.end("pause " + a.Target)
	}
}

func (a *action) isRemoved(ctx context.Context, channel string) bool {
	var l apitype.Ledger
	err := a.anyClient().GetJSON(ctx, "/v1/channels/"+channel+"/ledger", nil, &l)
	return err == nil && slices.ContainsFunc(l.Emitters, func(row apitype.LedgerRow) bool { return row.Emitter == a.Target && row.Removed })
}

// resumeAll undoes pauses that took effect late.
func (r *run) resumeAll(ctx context.Context, l apitype.Ledger) {
	for _, row := range l.Emitters {
		if row.Paused && !row.Removed {
			_ = r.post(ctx, "/v1/emitters/"+l.Channel+"/"+row.Emitter+"/resume", apitype.ReasonRequest{Reason: "the end"}, nil) // the caller polls
			time.Sleep(time.Second)
		}
	}
}
