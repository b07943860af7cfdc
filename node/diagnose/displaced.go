package diagnose

import (
	"fmt"
	"maps"
	"math"
	"slices"
	"sync"
	"time"

	"penstock/client/apitype"
	"penstock/fsm"
	"penstock/internal/delivery"
	"penstock/internal/humanize"
	"penstock/internal/spec"
)

// The share of filtered events says little, because it rises with every additional event type, and at night. So filtered
// events are a bad outcome only if they take the place of the matches, as they do when a producer renames a type.

// matching is what a node remembers about an emitter's matches.
type matching struct {
	Ref          delivery.EmitterRef `json:"ref"`
	SelectionSeq uint64              `json:"selection_seq,omitempty"`

	// LastMatch is the end of the last period with a match. Matches and Filtered are the emitter's counters at that time.
	LastMatch time.Time `json:"last_match"`
	Matches   uint64    `json:"matches"`
	Filtered  uint64    `json:"filtered"`

	// These describe the traffic before LastMatch. Older periods fade out.
	UsualSeconds  float64 `json:"usual_seconds"`
	UsualMatches  float64 `json:"usual_matches"`
	UsualFiltered float64 `json:"usual_filtered"`

	// A gap is judged only once, when the matches become overdue, so that a job later in the night does not count.
	Judged    bool `json:"judged,omitempty"`
	Displaced bool `json:"displaced,omitempty"`
}

// endPeriod updates m with the emitter's counters at the end of a period.
func (m *matching) endPeriod(now time.Time, matches, filtered uint64) {
	if matches < m.Matches || filtered < m.Filtered {
		return // this node is still catching up
	}

	gap := now.Sub(m.LastMatch)
	inGap := float64(filtered - m.Filtered)

	if matches > m.Matches {
		if !m.Displaced {
			const kept = 0.98
			m.UsualSeconds = kept*m.UsualSeconds + gap.Seconds()
			m.UsualMatches = kept*m.UsualMatches + float64(matches-m.Matches)
			m.UsualFiltered = kept*m.UsualFiltered + inGap
		}

		m.LastMatch = now
		m.Matches = matches
		m.Filtered = filtered
		m.Judged = false
		m.Displaced = false
		return
	}

	if m.Judged || m.UsualMatches < missedMatches || gap < rareMatch {
		return
	}

	missed := m.UsualMatches * gap.Seconds() / m.UsualSeconds
	if missed < missedMatches {
		return
	}

	// The extra filtered events must make up for half of the missed matches, and be more than chance explains.
	expected := m.UsualFiltered * gap.Seconds() / m.UsualSeconds
	m.Judged = true
	m.Displaced = inGap-expected >= max(missed/2, 4*math.Sqrt(expected))
}

// matchings tracks the emitters that have types or a filter. It is safe for concurrent use.
type matchings struct {
	mu        sync.Mutex
	byEmitter map[delivery.EmitterRef]matching
}

// review ends the current period for each emitter. An emitter whose selection has changed starts over.
func (ms *matchings) review(now time.Time, emitters []fsm.EmitterInfo) {
	ms.mu.Lock()
	defer ms.mu.Unlock()

	next := map[delivery.EmitterRef]matching{}
	for i := range emitters {
		e := &emitters[i]
		if e.Spec.Selection().All() {
			continue
		}

		m, ok := ms.byEmitter[e.EmitterRef]
		if !ok || m.SelectionSeq != e.SelectionSeq {
			m = matching{
				Ref:          e.EmitterRef,
				SelectionSeq: e.SelectionSeq,
				LastMatch:    now,
				Matches:      matchesOf(e),
				Filtered:     e.Filtered,
			}
		}
		m.endPeriod(now, matchesOf(e), e.Filtered)
		next[e.EmitterRef] = m
	}

	ms.byEmitter = next
}

func (ms *matchings) all() []matching {
	ms.mu.Lock()
	defer ms.mu.Unlock()
	return slices.Collect(maps.Values(ms.byEmitter))
}

func (ms *matchings) displaced() []matching {
	return slices.DeleteFunc(ms.all(), func(m matching) bool { return !m.Displaced })
}

func (ms *matchings) restore(all []matching) {
	ms.mu.Lock()
	defer ms.mu.Unlock()

	ms.byEmitter = map[delivery.EmitterRef]matching{}
	for _, m := range all {
		ms.byEmitter[m.Ref] = m
	}
}

// displacedMatches returns the first node's record that filtered events have taken the place of the emitter's matches.
func (v *view) displacedMatches(ref delivery.EmitterRef) (matching, bool) {
	for _, node := range slices.Sorted(maps.Keys(v.reports)) {
		for _, m := range v.reports[node].Displaced {
			if m.Ref == ref {
				return m, true
			}
		}
	}
	return matching{}, false
}

// displacedFinding is a filter-mismatch whose cause is not known. If a trial finds one, mismatchFinding takes over.
func (v *view) displacedFinding(e *emitter) (apitype.Finding, bool) {
	if e.declared.Selection().All() || e.mismatch != nil || e.declared.Accepts(spec.WarningNoMatch) {
		return apitype.Finding{}, false
	}

	m, ok := v.displacedMatches(e.ref)
	if !ok {
		return apitype.Finding{}, false
	}

	info, _ := v.deps.Machine.Emitter(e.ref)
	if matchesOf(&info) > m.Matches || info.SelectionSeq != m.SelectionSeq {
		return apitype.Finding{}, false
	}

	return filterMismatch.of(apitype.Warning, apitype.Finding{
		Title: e.String() + " filters out all events",
		Since: m.LastMatch.UTC(),
		Cause: fmt.Sprintf("It used to match %s of them, but has matched none for %s. The producer may have changed a type or a value",
			percent(m.UsualMatches/(m.UsualMatches+m.UsualFiltered)), humanize.Duration(v.now.Sub(m.LastMatch))),
		Consequence: "It has filtered " + humanize.Count(gapLength(&info), "event") + " in a row. They are gone once retention.keep has passed.",
		Remedy: "Compare the latest events with the emitter's types and filter. Fix the producer or the emitter, and then replay the events." +
			acceptHint(spec.WarningNoMatch, "emitter"),
		Command: "penstock search " + e.Channel,
		Event:   v.example(e, info.NextSeq-1),
	}), true
}
