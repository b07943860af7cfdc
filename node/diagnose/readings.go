package diagnose

import (
	"cmp"
	"context"
	"maps"
	"slices"
	"strings"
	"sync"
	"time"

	dto "github.com/prometheus/client_model/go"

	"penstock/client/apitype"
	"penstock/internal/loop"
)

// readInterval is the time between two readings of the metrics.
const readInterval = 30 * time.Second

// Metrics are this node's metrics. See telemetry.Registry.
type Metrics interface {
	// Reading returns a function that finds a metric by its full name. Counters at 0 and idle channels may be missing.
	Reading() func(name string) *dto.MetricFamily
}

// Run checks this node's metrics, the outcomes of requests and deliveries, the filters and the members' states until ctx ends.
func (s *Service) Run(ctx context.Context) {
	var comparing sync.WaitGroup
	defer comparing.Wait()
	comparing.Go(func() { s.compareStates(ctx) })

	for range loop.Ticks(ctx, readInterval) {
		s.conditions.check(s.deps.Name, s.deps.Metrics.Reading(), s.deps.Cluster.Now())
		s.reviewOutcomes(ctx)
		s.checkFilters(ctx)
		s.trackProgress(ctx)
	}
}

// conditions remembers which of metricConditions hold. check is not safe for concurrent use with itself.
type conditions struct {
	past  map[string][]reading // by series.key
	since map[string]time.Time // by subject

	mu    sync.Mutex
	found []heldCondition // never changed, only replaced
}

// heldCondition is a condition that holds on one node.
type heldCondition struct {
	Finding apitype.Finding `json:"finding"`

	// Subject is the same on all nodes that detect the same problem, and Value is highest on the node where it is worst.
	Subject string  `json:"subject"`
	Value   float64 `json:"value"`
}

func (c *conditions) held() []heldCondition {
	c.mu.Lock()
	defer c.mu.Unlock()
	return c.found
}

// check evaluates all metricConditions, and publishes those that have held for long enough.
func (c *conditions) check(node string, family func(name string) *dto.MetricFamily, now time.Time) {
	r := &readings{now: now, family: family, past: c.past, kept: map[string][]reading{}}
	since := map[string]time.Time{}
	var found []heldCondition

	for _, cond := range metricConditions {
		for _, s := range cond.holds(r) {
			held := cond.heldBy(node, s)
			if _, twice := since[held.Subject]; twice {
				continue
			}

			held.Finding.Since = cmp.Or(c.since[held.Subject], now.UTC())
			since[held.Subject] = held.Finding.Since
			if now.Sub(held.Finding.Since) >= cond.after {
				found = append(found, held)
			}
		}
	}

	c.past = r.kept
	c.since = since

	c.mu.Lock()
	defer c.mu.Unlock()
	c.found = found
}

// heldBy describes the condition for a series that meets it.
func (c *condition) heldBy(node string, s series) heldCondition {
	var pairs []string
	for name, value := range s.labels {
		pairs = append(pairs, "{"+name+"}", value)
	}
	subject := strings.NewReplacer(pairs...).Replace(c.title)

	pairs = append(pairs, "{node}", node)
	if c.figure != nil {
		pairs = append(pairs, "{figure}", c.figure(s.value))
	}
	fill := strings.NewReplacer(pairs...).Replace

	f := apitype.Finding{
		Title:       fill(c.title),
		Consequence: fill(c.consequence),
		Remedy:      fill(c.remedy),
		Command:     fill(c.command),
		Channel:     s.labels["channel"],
		Emitter:     s.labels["emitter"],
		Source:      s.labels["source"],
	}
	if strings.Contains(c.title, "{node}") {
		f.Node = node
	}
	return heldCondition{Finding: c.kind.of(c.severity, f), Subject: subject, Value: s.value}
}

// readings are the metrics at one moment, and the earlier values of those series whose change a condition asks for.
type readings struct {
	now        time.Time
	family     func(name string) *dto.MetricFamily
	past, kept map[string][]reading
}

// reading is the value that a series has had since a certain time. Only changes are recorded, to save memory.
type reading struct {
	at    time.Time
	value float64
}

type labels = map[string]string

type series struct {
	name    string
	labels  labels
	value   float64
	counter bool
}

func (s series) key() string {
	key := s.name
	for _, name := range slices.Sorted(maps.Keys(s.labels)) {
		key += " " + s.labels[name]
	}
	return key
}

// series returns the series of a gauge or a counter, given its name without the prefix. The optional arguments are the name
// and the value of a label to select by.
func (r *readings) series(name string, with ...string) (all []series) {
	for _, m := range r.family("penstock_" + name).GetMetric() {
		s := series{
			name:    name,
			labels:  labels{},
			value:   m.GetGauge().GetValue() + m.GetCounter().GetValue(),
			counter: m.Counter != nil,
		}
		for _, l := range m.GetLabel() {
			s.labels[l.GetName()] = l.GetValue()
		}
		if len(with) == 0 || s.labels[with[0]] == with[1] {
			all = append(all, s)
		}
	}
	return all
}

// change returns how much a series has changed within the window, and how much of the window was observed. A new counter is
// assumed to have started at 0.
func (r *readings) change(s series, window time.Duration) (change float64, over time.Duration) {
	past := r.past[s.key()]
	if len(past) == 0 && s.counter {
		past = []reading{{r.now.Add(-readInterval), 0}}
	}
	if len(past) == 0 || past[len(past)-1].value != s.value {
		past = append(past, reading{r.now, s.value})
	}

	for len(past) > 1 && r.now.Sub(past[1].at) >= window {
		past = past[1:]
	}
	r.kept[s.key()] = past
	return s.value - past[0].value, min(r.now.Sub(past[0].at), window)
}

// unchangedFor returns how long a series has had its value. The caller must have called change for it.
func (r *readings) unchangedFor(s series) time.Duration {
	past := r.kept[s.key()]
	return r.now.Sub(past[len(past)-1].at)
}

func where(name string, holds func(float64) bool, with ...string) func(*readings) []series {
	return func(r *readings) (found []series) {
		for _, s := range r.series(name, with...) {
			if holds(s.value) {
				found = append(found, s)
			}
		}
		return found
	}
}

func above(name string, limit float64) func(*readings) []series {
	return where(name, func(v float64) bool { return v > limit })
}

// ratioAbove compares series with the same labels. A whole of 0 means that there is no limit. The value of a
// result is the ratio.
func ratioAbove(part, whole string, limit float64) func(*readings) []series {
	return func(r *readings) (found []series) {
		wholes := map[string]float64{}
		for _, s := range r.series(whole) {
			s.name = part
			wholes[s.key()] = s.value
		}

		for _, s := range r.series(part) {
			if w := wholes[s.key()]; w > 0 && s.value/w > limit {
				s.value /= w
				found = append(found, s)
			}
		}
		return found
	}
}

func rose(name string, window time.Duration, with ...string) func(*readings) []series {
	return roseBy(name, window, 0, with...)
}

// roseBy finds the counters that have risen by more than limit within the window. The value of a result is the rise.
func roseBy(name string, window time.Duration, limit float64, with ...string) func(*readings) []series {
	return func(r *readings) (found []series) {
		for _, s := range r.series(name, with...) {
			if change, _ := r.change(s, window); change > limit {
				s.value = change
				found = append(found, s)
			}
		}
		return found
	}
}
