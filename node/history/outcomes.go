package history

import (
	"math"
	"time"
)

// The numbers of the rule for a change in outcomes. docs/operate/runbook.md summarizes the rule for operators.
const (
	// markedRise is how many times its usual share an outcome must have to be unusual.
	markedRise = 3
	// neverUsual is the share from which an outcome is unusual whatever the history says.
	neverUsual = 0.4
	// usualPeriods is roughly the number of periods that the usual share remembers.
	usualPeriods = 100
	// calmPeriods is the number of ordinary periods in a row that end a run.
	calmPeriods = 10
	// chanceOutcomes is the number of bad outcomes in a run that a rule with a baseline puts down to chance.
	chanceOutcomes = 20
	// quotablePeriods is the shortest history that a finding may quote.
	quotablePeriods = 5
)

// Rule says when a run of an outcome is a change.
type Rule struct {
	// MinShare is the share below which the outcome is never unusual.
	MinShare float64
	// Periods is the number of unusual periods that a run needs.
	Periods int
	// Baseline is set for an outcome that may be intended at any share. It is the number of periods from which a new
	// track learns the usual share, before it judges any.
	Baseline int
}

// Period counts the outcomes of a short time. Bad counts the outcome that is tracked, and Good the successes.
type Period struct {
	Bad  uint64 `json:"bad,omitempty"`
	Good uint64 `json:"good,omitempty"`
}

// Share returns the fraction of bad outcomes, or 0 for an empty period.
func (p Period) Share() float64 { return float64(p.Bad) / float64(max(p.Bad+p.Good, 1)) }

// Track compares one bad outcome of a channel or an emitter with its own history. It counts only periods with traffic,
// so it works the same for three events a day as for thousands a second. The zero value has never seen the outcome.
type Track struct {
	// Usual is the outcome's share before the run. It does not change during a run, so a long fault never becomes normal.
	Usual float64 `json:"usual,omitempty"`
	Run   Run     `json:"run,omitzero"`

	// Usual starts from an assumed share of 0. Weight is the part of it, from 0 to 1, that rests on observations instead.
	Weight float64 `json:"weight,omitempty"`
	// Learned counts the periods that have gone into Usual, and Outcomes their outcomes.
	Learned  int    `json:"learned,omitempty"`
	Outcomes uint64 `json:"outcomes,omitempty"`
}

// Run is the time since an outcome became unusually frequent.
type Run struct {
	Since time.Time `json:"since,omitzero"`
	// Total counts the outcomes of all its periods.
	Total Period `json:"total,omitzero"`
	// Periods counts all its periods, Unusual the unusual ones, and Calm those since the last unusual one.
	Periods int `json:"periods,omitempty"`
	Unusual int `json:"unusual,omitempty"`
	Calm    int `json:"calm,omitempty"`
}

// Add records a period that began at the given time.
func (t *Track) Add(rule Rule, began time.Time, p Period) {
	if p == (Period{}) {
		return
	}

	unusual := t.IsUnusual(rule, p)
	run := &t.Run
	if run.Periods == 0 {
		if !unusual {
			t.learn(p.Share(), 1, p)
			return
		}
		run.Since = began
	}

	run.Total.Bad += p.Bad
	run.Total.Good += p.Good
	run.Periods++
	run.Calm++
	if unusual {
		run.Unusual++
		run.Calm = 0
	}

	// Scattered outcomes and short bursts are a part of normal life, so they go into the history. An incident does not,
	// because it would hide the next one.
	isLong := run.Unusual >= rule.Periods
	if (isLong && !t.IsUnusual(rule, run.Total)) || (!isLong && run.Calm >= calmPeriods) {
		t.learn(min(run.Total.Share(), float64(run.Unusual)/float64(run.Periods)), min(run.Periods, calmPeriods), run.Total)
		*run = Run{}
	}
	if run.Calm >= calmPeriods {
		*run = Run{}
	}
}

// IsUnusual reports whether the outcome is markedly more frequent in p than it used to be.
func (t *Track) IsUnusual(rule Rule, p Period) bool {
	share := p.Share()
	if share < rule.MinShare || t.Learned < rule.Baseline {
		return false
	}
	if rule.Baseline == 0 {
		return share > min(markedRise*t.Usual, neverUsual)
	}

	// A short history may have missed a few bad outcomes by chance.
	usual, _ := t.Observed()
	return share > markedRise*(usual+2/float64(t.Outcomes))
}

// Observed returns the share that the track has seen before its run, and whether it has seen enough to quote it.
func (t Track) Observed() (share float64, ok bool) {
	if t.Weight == 0 {
		return 0, false
	}
	return min(t.Usual/t.Weight, 1), t.Learned >= quotablePeriods
}

// HasChanged reports whether the run is long enough for the rule, and goes on.
func (t Track) HasChanged(rule Rule) bool {
	if t.Run.Unusual < rule.Periods || !t.Run.GoesOn() {
		return false
	}
	if rule.Baseline == 0 {
		return true
	}

	// An outcome that is a part of normal life has streaks, so the run must be unusual even without one of those.
	total := t.Run.Total
	total.Bad -= min(total.Bad, chanceOutcomes)
	return t.IsUnusual(rule, total)
}

func (t *Track) learn(share float64, periods int, total Period) {
	t.Usual += (share - t.Usual) * float64(periods) / usualPeriods
	t.Weight += (1 - t.Weight) * float64(periods) / usualPeriods
	t.Learned += periods
	t.Outcomes += total.Bad + total.Good
}

// Plus adds another node's track. Each node has counted its own bad outcomes, but the same good ones.
func (t Track) Plus(other Track) Track {
	t.Usual = min(t.Usual+other.Usual, 1)
	t.Weight = max(t.Weight, other.Weight)
	t.Learned = max(t.Learned, other.Learned)
	t.Outcomes = max(t.Outcomes, other.Outcomes)

	a, b := t.Run, other.Run
	if b.Periods > a.Periods {
		a, b = b, a
	}
	if b.Periods > 0 {
		a.Total.Bad += b.Total.Bad
		a.Calm = min(a.Calm, b.Calm)
		a.Unusual = min(a.Unusual+b.Unusual, a.Periods-a.Calm)
	}
	t.Run = a
	return t
}

// IsEmpty reports whether the track knows nothing that is worth keeping.
func (t Track) IsEmpty() bool { return t.Run.Periods == 0 && t.Usual < 1e-6 }

// GoesOn reports whether the next unusual period is not overdue, judging by the gaps between the earlier ones.
func (r Run) GoesOn() bool {
	if r.Unusual == 0 {
		return false
	}
	ordinary := r.Periods - r.Unusual - r.Calm
	return float64(r.Calm) <= math.Ceil(4*float64(ordinary)/float64(r.Unusual))
}

// KeepOutcomes sets the encoded tracks that are saved with the rings.
func (r *Rings) KeepOutcomes(encoded []byte) {
	r.mu.Lock()
	defer r.mu.Unlock()
	r.outcomes = encoded
}

// TakeLoadedOutcomes returns what an earlier process has passed to KeepOutcomes. It does so once, and otherwise returns nil.
func (r *Rings) TakeLoadedOutcomes() []byte {
	r.mu.Lock()
	defer r.mu.Unlock()
	loaded := r.loadedOutcomes
	r.loadedOutcomes = nil
	return loaded
}

func (r *Rings) keptOutcomes() []byte {
	r.mu.Lock()
	defer r.mu.Unlock()
	return r.outcomes
}
