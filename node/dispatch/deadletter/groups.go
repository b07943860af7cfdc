package deadletter

import (
	"cmp"
	"context"
	"fmt"
	"maps"
	"slices"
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
	// has up to maxCounted groups, and only a number for each further cause.
	maxShown   = 20
	maxCounted = 2000
	// maxExampled is the number of groups, the largest, that get an example of a response.
	maxExampled = 64
	// exampleWait is how long a request waits for examples.
	exampleWait = 50 * time.Millisecond

	hourSteps = 30
)

// Groups are dead letters and parked batches by cause. They must not be changed.
type Groups struct {
	All      []*Group      // the largest first
	Complete bool          // no example is still being fetched
	Waited   time.Duration // for examples, which takes no CPU
}

// Group is apitype.Group before it is shown to a caller.
type Group struct {
	Newest   fsm.FailedDelivery // with its id; it stands for the whole group, unless Rest is set
	Rest     bool               // it collects the rarest causes
	Causes   int                // 1, unless Rest is set
	Events   uint64
	First    int64 // stamp
	Previous int64 // the stamp of the letter before Newest, or 0
	LastHour [hourSteps]uint32
	Response untrusted.Text

	// Rejected and Exhausted count those of Events that only an operator resends, by the reason.
	Rejected, Exhausted uint64
}

// groupOf returns an empty group for the cause of d.
func groupOf(d *Match) *Group {
	return &Group{Newest: d.FailedDelivery, First: d.FailedAt(), Causes: 1}
}

// add counts a failed delivery.
func (g *Group) add(d *Match, now int64) {
	at := d.FailedAt()
	if g.Events > 0 {
		g.Previous = max(g.Previous, min(at, g.Newest.FailedAt()))
	}
	g.Events += d.Events()
	if d.Rejected {
		g.Rejected += d.Events()
	}
	if d.Exhausted {
		g.Exhausted += d.Events()
	}

	g.First = min(g.First, at)
	if at >= g.Newest.FailedAt() {
		g.Newest = d.FailedDelivery
	}
	if step := max(0, now-at) / int64(time.Hour/hourSteps); step < hourSteps {
		g.LastHour[hourSteps-1-step] += uint32(d.Events())
	}
}

// merge adds the events of another group.
func (g *Group) merge(other *Group) {
	g.Previous = max(g.Previous, other.Previous, min(other.Newest.FailedAt(), g.Newest.FailedAt()))
	g.Causes += other.Causes
	g.Events += other.Events
	g.Rejected += other.Rejected
	g.Exhausted += other.Exhausted
	g.First = min(g.First, other.First)
	if other.Newest.FailedAt() > g.Newest.FailedAt() {
		g.Newest = other.Newest
	}
	for i, n := range other.LastHour {
		g.LastHour[i] += n
	}
}

// tally counts the causes of one emitter in one state.
type tally struct {
	groups map[delivery.Fingerprint]*Group
	// only has the causes that get a group. If it is nil, those are the first maxCounted.
	only []delivery.Fingerprint

	// rest has the events of the causes without a group, and ungrouped their number by cause.
	rest      *Group
	ungrouped map[delivery.Fingerprint]uint64
}

func newTally(only []delivery.Fingerprint) *tally {
	return &tally{groups: map[delivery.Fingerprint]*Group{}, only: only, ungrouped: map[delivery.Fingerprint]uint64{}}
}

func (t *tally) add(d *Match, now int64) {
	g := t.groups[d.Fingerprint]
	switch {
	case g != nil:
	case len(t.groups) < maxCounted && (t.only == nil || slices.Contains(t.only, d.Fingerprint)):
		g = groupOf(d)
		t.groups[d.Fingerprint] = g
	default:
		if t.rest == nil {
			t.rest = groupOf(d)
		}
		t.ungrouped[d.Fingerprint] += d.Events()
		g = t.rest
		g.Causes = len(t.ungrouped)
	}
	g.add(d, now)
}

// largestCauses returns the maxShown causes with the most events, whether or not they have a group.
func (t *tally) largestCauses() []delivery.Fingerprint {
	type count struct {
		cause  delivery.Fingerprint
		events uint64
	}

	// Each letter may have a cause of its own, so keep only the largest instead of sorting them all.
	var largest []count
	consider := func(c count) {
		i, _ := slices.BinarySearchFunc(largest, c, func(a, b count) int {
			return cmp.Or(cmp.Compare(b.events, a.events), cmp.Compare(a.cause, b.cause))
		})
		largest = slices.Insert(largest, i, c)
		largest = largest[:min(len(largest), maxShown)]
	}
	for cause, events := range t.ungrouped {
		consider(count{cause, events})
	}
	for cause, g := range t.groups {
		consider(count{cause, g.Events})
	}

	causes := make([]delivery.Fingerprint, len(largest))
	for i, c := range largest {
		causes[i] = c.cause
	}
	return causes
}

// shown returns the largest groups, and one for the rest.
func (t *tally) shown() []*Group {
	all := slices.SortedFunc(maps.Values(t.groups), largestFirst)
	n := min(len(all), maxShown)

	rest := t.rest
	for _, g := range all[n:] {
		if rest == nil {
			rest = g
		} else {
			rest.merge(g)
		}
	}

	all = slices.Clone(all[:n])
	if rest != nil {
		rest.Rest = true
		all = append(all, rest)
	}
	return all
}

func largestFirst(a, b *Group) int {
	x, y := &a.Newest, &b.Newest
	return cmp.Or(cmp.Compare(b.Events, a.Events), cmp.Compare(x.ChannelIndex, y.ChannelIndex), cmp.Compare(x.EmitterIndex, y.EmitterIndex), cmp.Compare(x.Seq, y.Seq))
}

// Groups counts the selected events by cause. The counts are always current, but examples are only included if they can be
// fetched quickly. ctx is as for Select.
func (c *Catalog) Groups(ctx context.Context, s Selector, now time.Time) (out Groups, err error) {
	if out.All, err = c.count(ctx, s, now.UnixNano(), nil); err != nil {
		return Groups{}, fmt.Errorf("group dead letters: %w", err)
	}

	slices.SortFunc(out.All, largestFirst)
	for _, g := range out.All {
		g.Newest.Name()
	}

	// Release the core while another goroutine fetches the examples.
	cores.Leave(ctx)
	began := time.Now()
	out.Complete = c.addExamples(ctx, out.All)
	out.Waited = time.Since(began)
	return out, nil
}

// count returns the groups of the selected letters. only is as in a tally. The letters are ordered by emitter, so it holds
// the tallies of only one emitter at a time.
func (c *Catalog) count(ctx context.Context, s Selector, now int64, only []delivery.Fingerprint) (groups []*Group, err error) {
	type recount struct {
		Selector
		largest []delivery.Fingerprint
	}
	var recounts []recount

	var emitter delivery.EmitterRef
	byState := map[string]*tally{}
	endEmitter := func() {
		for state, t := range byState {
			if t.rest == nil || only != nil {
				groups = append(groups, t.shown()...)
				continue
			}

			// A large cause may have come after maxCounted rare ones, and it needs a group for an operator to act on it.
			again := s
			again.Channel, again.Emitter, again.State = t.rest.Newest.Channel, t.rest.Newest.Emitter, state
			recounts = append(recounts, recount{again, t.largestCauses()})
		}
		clear(byState)
	}

	err = c.Select(ctx, s, fsm.LetterCursor{}, func(d *Match) bool {
		if d.EmitterRef != emitter {
			endEmitter()
			emitter = d.EmitterRef
		}
		if byState[d.State] == nil {
			byState[d.State] = newTally(only)
		}
		byState[d.State].add(d, now)
		return true
	})
	if err != nil {
		return nil, err
	}
	endEmitter()

	for _, r := range recounts {
		more, err := c.count(ctx, r.Selector, now, r.largest)
		if err != nil {
			return nil, err
		}
		groups = append(groups, more...)
	}
	return groups, nil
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
		Type:     query.Job.Type,
		Events:   g.Events,
		Reason:   "other causes",
		First:    cal.Time(g.First),
		Last:     cal.Time(d.FailedAt()),
		LastHour: g.LastHour[:],
	}
	if !g.Rest {
		out.Selector = g.selector(query)
		out.Fingerprint = d.Fingerprint.String()
		out.Class = d.Class.String()
		out.Status = int(d.Status)
		out.Example = d.ID
		out.Reason = d.Reason
		out.Response = g.Response.For(consumer)
	}
	return out
}

// selector narrows the query to the group, and to the failures so far.
func (g *Group) selector(query Selector) *apitype.Selector {
	d := &g.Newest
	s := &apitype.Selector{
		Channel:     d.Channel,
		Emitter:     d.Emitter,
		State:       d.State,
		Type:        query.Job.Type,
		Key:         query.Key,
		Error:       query.Job.Error,
		Fingerprint: d.Fingerprint.String(),
		Until:       query.Calendar.Cursor(d.FailedAt()),
	}

	// The query's own since may be an age, which moves on.
	if query.Job.Since != 0 {
		s.Since = query.Calendar.Cursor(g.First)
	}
	return s
}
