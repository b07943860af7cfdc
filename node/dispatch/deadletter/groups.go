package deadletter

import (
	"cmp"
	"context"
	"fmt"
	"maps"
	"slices"
	"strings"
	"time"

	"penstock/client/apitype"
	"penstock/fsm"
	"penstock/internal/delivery"
	"penstock/internal/limit/cores"
	"penstock/internal/loop"
	"penstock/internal/untrusted"
)

const (
	// An emitter shows at most maxShown groups in each state. The rest are one group. While the letters are counted, it
	// has up to maxCounted, so that a large group is found although rare causes came first.
	maxShown   = 20
	maxCounted = 2000
	// maxExampled is the number of groups, the largest, that get an example of a response.
	maxExampled = 64
	// A request reads types for readTimeout, and waits for examples for exampleWait.
	readTimeout = 100 * time.Millisecond
	exampleWait = 50 * time.Millisecond

	hourSteps = 30
)

// Groups are dead letters and parked batches by cause. They must not be changed.
type Groups struct {
	All      []*Group // the largest first
	Unread   uint64   // as in apitype.Groups
	Complete bool
	Waited   time.Duration // for examples, which takes no CPU
}

// Group is apitype.Group before it is shown to a caller.
type Group struct {
	Newest   fsm.FailedDelivery // with its id; it stands for the whole group, unless Rest is set
	Type     string
	Rest     bool // it collects the rarest causes
	Events   uint64
	First    int64 // stamp
	Previous int64 // the stamp of the letter before Newest, or 0
	LastHour [hourSteps]uint32
	Response untrusted.Text

	// Rejected and Exhausted count those of Events that only an operator resends, by the reason.
	Rejected, Exhausted uint64
}

// groupKey identifies a group within one emitter and state. The zero value is the group that collects the rarest causes.
type groupKey struct {
	fingerprint delivery.Fingerprint
	eventType   string
}

// tally counts the groups of one emitter in one state.
type tally map[groupKey]*Group

// add counts a failed delivery in the group for its fingerprint and event type. Beyond maxCounted groups, new combinations
// share one catch-all group.
func (t tally) add(d *fsm.FailedDelivery, eventType string, now int64) {
	key := groupKey{d.Fingerprint, eventType}
	g := t[key]
	if g == nil && len(t) >= maxCounted {
		key = groupKey{}
		g = t[key]
	}

	at := FailedAt(d)
	if g == nil {
		g = &Group{Type: key.eventType, Rest: key == groupKey{}, First: at, Newest: *d}
		t[key] = g
	}

	if g.Events > 0 {
		g.Previous = max(g.Previous, min(at, FailedAt(&g.Newest)))
	}
	g.Events += Events(d)
	if d.Rejected {
		g.Rejected += Events(d)
	}
	if d.Exhausted {
		g.Exhausted += Events(d)
	}

	g.First = min(g.First, at)
	if at >= FailedAt(&g.Newest) {
		g.Newest = *d
	}
	if step := max(0, now-at) / int64(time.Hour/hourSteps); step < hourSteps {
		g.LastHour[hourSteps-1-step] += uint32(Events(d))
	}
}

// shown returns the largest groups, and one for the rest.
func (t tally) shown() (all []*Group) {
	rest := t[groupKey{}]
	delete(t, groupKey{})
	all = slices.SortedFunc(maps.Values(t), largestFirst)

	for _, g := range all[min(len(all), maxShown):] {
		if rest == nil {
			rest = &Group{Rest: true, First: g.First, Newest: g.Newest}
		}
		if rest.Events > 0 {
			rest.Previous = max(rest.Previous, min(FailedAt(&g.Newest), FailedAt(&rest.Newest)))
		}
		rest.Previous = max(rest.Previous, g.Previous)
		rest.Events += g.Events
		rest.Rejected += g.Rejected
		rest.Exhausted += g.Exhausted
		rest.First = min(rest.First, g.First)
		if FailedAt(&g.Newest) > FailedAt(&rest.Newest) {
			rest.Newest = g.Newest
		}
		for i, n := range g.LastHour {
			rest.LastHour[i] += n
		}
	}

	all = slices.Clone(all[:min(len(all), maxShown)])
	if rest != nil {
		all = append(all, rest)
	}
	return all
}

func largestFirst(a, b *Group) int {
	x, y := &a.Newest, &b.Newest
	return cmp.Or(cmp.Compare(b.Events, a.Events), cmp.Compare(x.ChannelIndex, y.ChannelIndex), cmp.Compare(x.EmitterIndex, y.EmitterIndex), cmp.Compare(x.Seq, y.Seq))
}

// Groups counts the selected letters by cause. Without a state in s, it counts the parked batches too. The counts are
// always current, but types and examples are only included if they can be read quickly.
func (c *Catalog) Groups(ctx context.Context, s Selector, now time.Time) (out Groups, err error) {
	reading, cancel := context.WithTimeout(ctx, readTimeout)
	defer cancel()
	count := counter{out: &out, rule: s.rule(), types: c.newTypeReader(reading), now: now.UnixNano()}
	defer count.types.close()

	states := []string{s.State}
	if s.State == "" {
		states = append(states, fsm.StateParked)
	}
	for _, state := range states {
		if err := count.walk(ctx, fsm.LetterQuery{Channel: s.Channel, Emitter: s.Emitter, State: state}); err != nil {
			return Groups{}, fmt.Errorf("group dead letters: %w", err)
		}
	}

	slices.SortFunc(out.All, largestFirst)
	if out.Unread > 0 {
		loop.Poke(c.behind)
	}

	// Release the core while another goroutine fetches the examples.
	cores.Leave(ctx)
	began := time.Now()
	out.Complete = c.addExamples(ctx, out.All) && out.Unread == 0
	out.Waited = time.Since(began)
	return out, nil
}

// counter is the state of one call of Groups. The letters are ordered by emitter, so it holds the tallies of only one
// emitter at a time.
type counter struct {
	out     *Groups
	rule    *rule
	types   *typeReader
	now     int64
	emitter delivery.EmitterRef
	byState map[string]tally
}

// walk counts the dead letters that match both q and the counter's rule.
func (c *counter) walk(ctx context.Context, q fsm.LetterQuery) error {
	defer c.endEmitter()
	seen := 0
	for d := range c.types.deps.Machine.Letters(q) {
		seen++
		if seen%1024 == 0 {
			if err := cores.Step(ctx); err != nil {
				return err
			}
		}
		if c.rule.selects(d) {
			c.add(d)
		}
	}
	return nil
}

func (c *counter) add(d *fsm.FailedDelivery) {
	eventType, ok := c.types.listed(d)

	// When selecting by type, read unlisted types too, so that the groups show what a replay or a discard would select.
	if ok && eventType == "" && c.rule.Type != "" {
		var err error
		eventType, err = c.types.exact(d)
		ok = err == nil
	}

	if !ok {
		c.out.Unread += Events(d)
	}
	if !c.rule.SelectsType(eventType) {
		return
	}

	if c.byState == nil || d.EmitterRef != c.emitter {
		c.endEmitter()
		c.emitter = d.EmitterRef
		c.byState = map[string]tally{}
	}
	t := c.byState[d.State]
	if t == nil {
		t = tally{}
		c.byState[d.State] = t
	}
	t.add(d, eventType, c.now)
}

func (c *counter) endEmitter() {
	for _, t := range c.byState {
		for _, g := range t.shown() {
			g.Newest.Name()
			c.out.All = append(c.out.All, g)
		}
	}
	c.byState = nil
}

// addExamples sets the example responses of the largest groups. It returns false if some are still being fetched.
func (c *Catalog) addExamples(ctx context.Context, groups []*Group) bool {
	add := func() (all bool) {
		all = true
		for _, g := range groups[:min(len(groups), maxExampled)] {
			if !g.Rest {
				var ok bool
				g.Response, ok = c.exampleFor(&g.Newest)
				all = all && ok
			}
		}
		return all
	}

	fetched := c.fetched.Wait()
	if add() {
		return true
	}
	loop.SleepOrWake(ctx, exampleWait, fetched)
	return add()
}

// For describes the group to a consumer of its channel, or to anybody else. query is the selector that it was counted with.
func (g *Group) For(consumer bool, query Selector) apitype.Group {
	d, cal := &g.Newest, query.Calendar
	out := apitype.Group{
		Channel:  d.Channel,
		Emitter:  d.Emitter,
		State:    d.State,
		Events:   g.Events,
		Reason:   "other causes",
		First:    cal.Time(g.First),
		Last:     cal.Time(FailedAt(d)),
		LastHour: g.LastHour[:],
		Selector: g.selector(query),
	}
	if !g.Rest {
		out.Type = g.Type
		out.Fingerprint = d.Fingerprint.String()
		out.Class = d.Class.String()
		out.Status = int(d.Status)
		out.Example = d.ID
		out.Reason = d.Reason
		out.Response = g.Response.For(consumer)
	}
	return out
}

// selector narrows the query to the group, as far as the criteria of a job allow.
func (g *Group) selector(query Selector) apitype.Selector {
	d := &g.Newest
	s := apitype.Selector{
		Channel: d.Channel,
		Emitter: d.Emitter,
		State:   d.State,
		Type:    query.Job.Type,
		Error:   query.Job.Error,
		Until:   query.Calendar.Cursor(FailedAt(d)),
	}
	if !g.Rest || query.Job.Fingerprint != 0 {
		s.Fingerprint = d.Fingerprint.String()
	}

	// A selector can't name a type that is too long, or one with an asterisk, which it would reject or treat as a prefix.
	hasType := g.Type != "" && len(g.Type) <= maxType && !strings.Contains(g.Type, "*")
	if hasType {
		s.Type = g.Type
	}

	// Without a type, only the times set the group apart from others. The query's own since may be an age, which moves on.
	if !hasType || query.Job.Since != 0 {
		s.Since = query.Calendar.Cursor(g.First)
	}
	return s
}
