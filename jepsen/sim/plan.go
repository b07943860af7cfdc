package main

import (
	"cmp"
	"fmt"
	"math/rand/v2"
	"slices"
	"strings"
	"time"

	"penstock/jepsen/sim/limit"
	"penstock/jepsen/workload"
)

// plan is all that a seed decides before the run. It is stored as JSON, and shrinking removes parts of it.
type plan struct {
	Seed uint64
	// Schedule selects one of the orders in which the goroutines can play this plan. A search uses 0.
	Schedule uint64

	Nodes  int
	Bucket bool          // an active node and a standby, instead of a cluster
	Time   time.Duration // for which the writers write

	Fsync time.Duration // the longest fsync of a healthy disk
	Scan  time.Duration // between scheduled replays
	Keep  bool          // delivered events stay readable for an hour; otherwise the log is cut behind snapshots
	Tight bool          // the log is small enough to fill up
	// MaxAge is wal.max_age, so short that nodes erase and carry during the faults; 0 is the default.
	MaxAge time.Duration
	// FirstClocks is how far all wall clocks are ahead while the cluster forms. They are corrected before the clients begin.
	FirstClocks time.Duration

	// These add the fault harness's channels for source offsets and for windows, and a channel that is flooded with poison.
	Offsets, Timed, Flood bool
	Queues                bool // adds the fault harness's queues, with their workers
	Reminders             bool // adds delayed events, which are cancelled, sent early and replayed
	Distant               bool // the first of those is due in weeks, and stays pending until the end

	// Limits has the internal thresholds that are smaller than the real ones. Only the build of "make bin/sim" uses them.
	Limits limit.Values

	Channels []channel
	Steps    []step
}

// step is one fault, or one action of an operator.
type step struct {
	At, For time.Duration
	Kind    string
	Target  string // a node, "leader", "owner", "all", an emitter or a channel
	// Seed decides the details, so that they stay the same when other steps are removed.
	Seed uint64
}

func (s step) String() string {
	return fmt.Sprintf("%6.1fs  %s %s for %.1fs", s.At.Seconds(), s.Kind, s.Target, s.For.Seconds())
}

// dice draws the choices of a plan or a step. It is not safe for concurrent use.
type dice struct{ *rand.Rand }

func newDice(seed uint64) dice { return dice{rand.New(rand.NewPCG(seed, 1))} }

func (d dice) oneIn(n int) bool { return d.IntN(n) == 0 }

func (d dice) upTo(most time.Duration) time.Duration { return time.Duration(d.Int64N(int64(most) + 1)) }

func pick[T any](d dice, from ...T) T { return from[d.IntN(len(from))] }

// some keeps each item with a chance of one in n.
func some[T any](d dice, n int, from ...T) []T {
	var kept []T
	for _, item := range from {
		if d.oneIn(n) {
			kept = append(kept, item)
		}
	}
	return kept
}

// drawPlan switches a random subset of features and faults on. With all of them on, they hide each other.
func drawPlan(seed uint64) plan {
	d := newDice(seed)
	p := plan{
		Seed:    seed,
		Nodes:   pick(d, 1, 2, 3, 3, 3, 3, 3, 3, 4, 5),
		Time:    pick[time.Duration](d, 40, 60, 90, 120, 180) * time.Second,
		Fsync:   pick[time.Duration](d, 0, 1, 1, 5, 20) * time.Millisecond,
		Scan:    pick[time.Duration](d, 5, 20, 60) * time.Second,
		Keep:    d.oneIn(2),
		Tight:   d.oneIn(8),
		Offsets: d.oneIn(12),
		Timed:   d.oneIn(6),
		Flood:   d.oneIn(8),
	}

	// MaxAge is derived from the seed itself, so that it does not shift the other draws.
	if !p.Keep {
		p.MaxAge = time.Duration(30+seed%3*15) * time.Second
	}

	p.Bucket = d.oneIn(6)
	if p.Bucket {
		p.Nodes = 2
	}

	// Faults of machines excuse late deliveries. So some plans have none, and let neighbours do the harm instead.
	calm := d.oneIn(4)
	if calm {
		p.Nodes = pick(d, 1, 3)
		p.Bucket = false
		p.Tight = false
		p.Flood = d.oneIn(3)
		p.Time = 3 * time.Minute
	}
	if p.Tight {
		p.Offsets, p.Timed, p.Flood = false, false, false // their checks expect free space
	}

	for i := range pick(d, 1, 1, 2, 2, 3) {
		p.Channels = append(p.Channels, drawChannel(d, string(rune('a'+i)), calm))
	}

	// The other channels must stay within the share of dead letters that the quota leaves them.
	if p.Flood {
		p.Time = min(p.Time, 90*time.Second)
		for i := range p.Channels {
			p.Channels[i].Rate = min(p.Channels[i].Rate, 4)
			p.Channels[i].TroubleOneIn = 20
		}
	}
	if c, wanted := drawLater(p); wanted {
		p.Channels = append(p.Channels, c)
	}
	if c, wanted := drawExpiring(p); wanted {
		p.Channels = append(p.Channels, c)
	}

	p.drawSteps(d, p.drawKinds(d, calm), calm)
	p.Queues = d.oneIn(2) && !p.Tight
	p.Reminders = d.oneIn(3) && !p.Tight && !p.Flood
	p.Distant = p.Reminders && p.Seed%2 == 0
	p.FirstClocks = pick(d, 0, 0, 0, 0, 5*time.Hour, -5*time.Hour)
	if !calm {
		p.drawDegradation(d)
		p.drawOvertaking(d)
		p.drawCheckpointDamage(d)
		p.drawCrashLoop(d)
		p.drawHistoryCopy()
		p.drawInterruptions()
		p.drawUpgrade()
		p.drawBeginParking()
	}
	p.drawRecoveries()
	p.drawChanges()
	p.drawIncident()
	p.drawSuccession()
	p.drawQuiet()
	p.drawRollbacks()
	p.Limits = limit.Draw(d.Rand)
	return p
}

// drawKinds returns the kinds of steps that a plan uses. A kind may be there twice, to be drawn more often.
func (p plan) drawKinds(d dice, calm bool) (chosen []kind) {
	families := [][]kind{destinationFaults, operatorActions}
	if !calm {
		families = append(families, machineFaults, memberFaults)
	}
	for _, family := range families {
		if !d.oneIn(4) {
			chosen = append(chosen, some(d, pick(d, 2, 3, 5), family...)...)
		}
	}

	favour := func(suits bool, oneIn int, names ...string) {
		if suits && d.oneIn(oneIn) {
			for _, name := range names {
				chosen = append(chosen, kindOf(name))
			}
		}
	}

	favour(p.Bucket, 2, "bucket-away", "bucket-away", "bucket-flaky")
	favour(p.Timed, 2, "clocks", "clocks", "transfer") // a wrong clock matters when its node begins to lead
	favour(p.Bucket, 2, "bucket-away")
	favour(!calm, 3, "damage", "damage")
	favour(!calm, 1, "damage-only-copy") // few plans have a lone node
	favour(!calm, 4, "power", "power")
	favour(!calm, 8, "job-delivered")
	favour(!calm, 4, "purge", "purge-type", "purge-key", "purge-one")
	favour(slices.ContainsFunc(p.Channels, channel.parks), 2, "discard", "replay")
	favour(slices.ContainsFunc(p.Channels, func(c channel) bool { return c.Invalid }), 2, "replay", "replay")
	favour(len(p.emitters(mixesGarbled)) > 0, 1, "transform", "transform")

	clocks := slices.ContainsFunc(chosen, func(k kind) bool { return k.name == clockFault.name })
	// After a power cut only wall clocks tell how long it lasted, so wrong ones may move the cluster's time.
	return slices.DeleteFunc(chosen, func(k kind) bool { return len(k.targets(p)) == 0 || (clocks && k.name == "power") })
}

// drawSteps lets a fault of the emitter's owner follow some of the steps that act on an emitter.
// It follows a job more often, because most jobs end before a new owner takes over.
func (p *plan) drawSteps(d dice, kinds []kind, calm bool) {
	add := func(at time.Duration, kind, target string) {
		lasts := d.upTo(pick(d, time.Second, 5*time.Second, 20*time.Second, 40*time.Second))
		p.Steps = append(p.Steps, step{At: at, For: lasts, Kind: kind, Target: target, Seed: d.Uint64()})
	}

	mayFailOver := !calm && len(peers(*p)) > 0
	gap := pick[time.Duration](d, 2, 5, 5, 15, 40) * time.Second
	chases := mayFailOver && d.oneIn(2)

	for at := d.upTo(2 * gap); at < p.Time && len(kinds) > 0; at += d.upTo(2 * gap) {
		k := pick(d, kinds...)
		target := pick(d, k.targets(*p)...)
		add(at, k.name, target)

		// Lose some responses, so that batches which the destination has kept are retried under the next transform.
		if k.name == "transform" && d.oneIn(2) {
			add(at+d.upTo(p.Steps[len(p.Steps)-1].For), "dest-no-response", target)
		}

		chasesJob := mayFailOver && k.name == "job-delivered" && !d.oneIn(3)
		if chasesJob || (chases && p.channelOf(target) != "" && d.oneIn(3)) {
			at += d.upTo(2 * time.Second)
			add(at, pick(d, "kill", "restart", "partition"), "owner")
		}
	}

	slices.SortStableFunc(p.Steps, func(a, b step) int { return cmp.Compare(a.At, b.At) })
}

// validate finds the mistakes in an edited plan that would look like a fault of the product.
func (p plan) validate() error {
	if p.Nodes < 1 || p.Nodes > 5 || p.Time < time.Second || len(p.Channels) == 0 {
		return fmt.Errorf("it has %d Nodes, a Time of %v and %d Channels: want 1 to 5, at least 1s in nanoseconds, and at least 1", p.Nodes, p.Time, len(p.Channels))
	}

	if err := p.Limits.Validate(); err != nil {
		return fmt.Errorf("in Limits: %w", err)
	}

	for i, s := range p.Steps {
		if !slices.ContainsFunc(allKinds(), func(k kind) bool { return k.name == s.Kind }) {
			return fmt.Errorf("in Steps[%d]: the Kind %q is unknown; the totals of a run list the kinds", i, s.Kind)
		}
		if targets := kindOf(s.Kind).targets(p); !slices.Contains(targets, s.Target) {
			return fmt.Errorf("in Steps[%d]: %s cannot have the Target %q in this plan: want one of %q", i, s.Kind, s.Target, slices.Compact(slices.Sorted(slices.Values(targets))))
		}
	}
	return nil
}

// channelOf returns the channel of the named emitter, or "" if there is no such emitter.
func (p plan) channelOf(name string) string {
	for _, c := range p.Channels {
		if slices.ContainsFunc(c.Emitters, func(e emitter) bool { return e.Name == name }) {
			return c.Name
		}
	}
	return ""
}

// stretched multiplies an interval by the plan's length in whole hours, if the plan lasts several.
func (p plan) stretched(interval time.Duration) time.Duration {
	return interval * max(p.Time/time.Hour, 1)
}

// judged returns the channels whose events the checkers follow.
func (p plan) judged() (names []string) {
	for _, c := range p.Channels {
		names = append(names, c.Name)
	}
	if p.Offsets {
		names = append(names, workload.Offsets)
	}
	return names
}

// emitters returns the names of the emitters that fit.
func (p plan) emitters(fits func(channel, emitter) bool) (names []string) {
	for _, c := range p.Channels {
		for _, e := range c.Emitters {
			if fits(c, e) {
				names = append(names, e.Name)
			}
		}
	}
	return names
}

func (p plan) String() string {
	var b strings.Builder
	fmt.Fprintf(&b, "%d nodes for %v, fsync up to %v, scan %v%s\n", p.Nodes, p.Time, p.Fsync, p.Scan,
		flags(", bucket", p.Bucket, ", keep", p.Keep, ", tight", p.Tight, ", offsets", p.Offsets, ", timed", p.Timed, ", flood", p.Flood, ", queues", p.Queues,
			", reminders", p.Reminders, ", a distant one", p.Distant))
	if p.FirstClocks != 0 {
		fmt.Fprintf(&b, "the clocks are %v ahead at first\n", p.FirstClocks)
	}
	if len(p.Limits) > 0 {
		fmt.Fprintf(&b, "smaller limits: %v\n", p.Limits)
	}

	for _, c := range p.Channels {
		b.WriteString(c.String())
	}
	for _, s := range p.Steps {
		fmt.Fprintln(&b, s)
	}
	return b.String() + flags("no steps\n", len(p.Steps) == 0)
}

// flags takes pairs of a text and a bool, and joins the texts whose bool is true.
func flags(pairs ...any) (text string) {
	for pair := range slices.Chunk(pairs, 2) {
		if pair[1].(bool) {
			text += pair[0].(string)
		}
	}
	return text
}
