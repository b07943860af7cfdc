package diagnose

import (
	"context"
	"encoding/json"
	"fmt"
	"maps"
	"slices"
	"sync"
	"time"

	"penstock/client/apitype"
	"penstock/emit"
	"penstock/internal/delivery"
	"penstock/internal/humanize"
	"penstock/internal/spec"
	"penstock/node/history"
)

// One rule, history.Track, finds a rise in the share of a bad outcome. Its settings depend on what the outcome costs.
var (
	// lossRule is for rejected and conflicting events, which are not stored.
	lossRule = history.Rule{MinShare: 0.001, Periods: 3}
	// wasteRule is for duplicates and repeated attempts. They lose nothing, and a deploy may cause them for some minutes.
	wasteRule = history.Rule{MinShare: 0.25, Periods: 20}
	// unroutedRule is for events that no emitter selects. Filters may drop any share on purpose, so only a rise counts.
	unroutedRule = history.Rule{MinShare: 0.01, Periods: 10, Baseline: 6}
)

// repeated is the track of a channel's duplicates, or of an emitter's repeated attempts.
type repeated struct {
	Series history.Series `json:"series"`
	Track  history.Track  `json:"track"`
}

// repeats tracks work that is done more than once. It is safe for concurrent use.
type repeats struct {
	mu     sync.Mutex
	totals map[history.Series]history.Period // at the previous review
	tracks map[history.Series]history.Track
}

// review adds the period since the previous call. totals has the counters of everything that this node tracks, and
// review keeps that map.
func (m *repeats) review(began time.Time, totals map[history.Series]history.Period, exists func(history.Series) bool) {
	m.mu.Lock()
	defer m.mu.Unlock()

	for series, total := range totals {
		before, ok := m.totals[series]
		if !ok || total.Bad < before.Bad || total.Good < before.Good {
			continue // the counters were reset
		}

		period := history.Period{Bad: total.Bad - before.Bad, Good: total.Good - before.Good}

		// An emitter's period lasts until its next success. So an outage counts only once, and the repeats of a quiet
		// emitter count although nothing else happens at the same time.
		if series.EmitterIndex != 0 && period.Good == 0 {
			totals[series] = before
			continue
		}

		track := m.tracks[series]
		track.Add(wasteRule, began, period)
		m.tracks[series] = track
	}

	m.totals = totals
	maps.DeleteFunc(m.tracks, func(series history.Series, t history.Track) bool { return t.IsEmpty() || !exists(series) })
}

func (m *repeats) all() (all []repeated) {
	m.mu.Lock()
	defer m.mu.Unlock()
	for series, track := range m.tracks {
		all = append(all, repeated{series, track})
	}
	return all
}

// changed returns the tracks that are a finding.
func (m *repeats) changed() []repeated {
	return slices.DeleteFunc(m.all(), func(r repeated) bool { return !r.Track.HasChanged(wasteRule) })
}

func (m *repeats) restore(all []repeated) {
	m.mu.Lock()
	defer m.mu.Unlock()
	for _, r := range all {
		m.tracks[r.Series] = r.Track
	}
}

// savedOutcomes is what a node keeps across a restart.
type savedOutcomes struct {
	Rejected []rejected          `json:"rejected,omitempty"`
	Repeated []repeated          `json:"repeated,omitempty"`
	Unrouted map[uint64]unrouted `json:"unrouted,omitempty"`
	Waiting  []waitingSince      `json:"waiting,omitempty"`
}

// reviewOutcomes ends one period of all tracks.
func (s *Service) reviewOutcomes(ctx context.Context) {
	s.restoreOutcomes()

	now := s.deps.Cluster.Now()
	s.rejections.review(now, s.deps.Machine.Channel, s.usualGap)
	s.repeats.review(now.Add(-readInterval), s.repeatTotals(ctx), s.exists)
	s.reviewUnrouted(ctx, now)

	saved := savedOutcomes{
		Rejected: s.rejections.all(),
		Repeated: s.repeats.all(),
		Unrouted: s.unrouted.all(),
		Waiting:  s.tracker.report(now),
	}
	encoded, _ := json.Marshal(saved) // all numbers are finite
	s.deps.Rings.KeepOutcomes(encoded)
}

// restoreOutcomes takes over the tracks of the previous process, once the history has been loaded. They are only a cache,
// so a node that cannot read them starts from scratch.
func (s *Service) restoreOutcomes() {
	var saved savedOutcomes
	encoded := s.deps.Rings.TakeLoadedOutcomes()
	if encoded == nil || json.Unmarshal(encoded, &saved) != nil {
		return
	}

	s.rejections.restore(saved.Rejected)
	s.repeats.restore(saved.Repeated)
	s.unrouted.set(saved.Unrouted)
	s.tracker.restore(saved.Waiting, s.deps.Cluster.Now())
}

func (s *Service) exists(series history.Series) (ok bool) {
	if series.EmitterIndex == 0 {
		_, ok = s.deps.Machine.ChannelByIndex(series.ChannelIndex)
	} else {
		_, ok = s.deps.Machine.Emitter(series)
	}
	return ok
}

// repeatTotals returns the counters of all channels, and of the emitters that this node runs.
func (s *Service) repeatTotals(ctx context.Context) map[history.Series]history.Period {
	totals := map[history.Series]history.Period{}
	for _, c := range s.deps.Machine.Channels() {
		totals[history.Series{ChannelIndex: c.Index}] = history.Period{Bad: c.Duplicates, Good: c.Accepted}
	}

	ctx, cancel := context.WithTimeout(ctx, responseTimeout)
	defer cancel()
	for ref, status := range s.deps.Runners.Statuses(ctx) {
		switch {
		case status.Queue != nil:
			totals[ref] = history.Period{Bad: status.Queue.RepeatedReceives, Good: status.Queue.FirstReceives}
		case failuresRepeatWork(&status):
			attempts := s.deps.Attempts.Totals(ref)
			totals[ref] = history.Period{Bad: attempts.Failed, Good: attempts.Attempts - attempts.Failed}
		}
	}
	return totals
}

// failuresRepeatWork reports whether the emitter's failed attempts make the destination do its work again, judging by the
// latest one. A rate limit turns an attempt away unprocessed, and a permanent failure is not retried.
func failuresRepeatWork(s *emit.Status) bool {
	if s.Limited > 0 {
		return false
	}
	if s.LastFailure == nil {
		return true
	}

	switch s.LastFailure.Class {
	case delivery.ClassRateLimited, delivery.ClassPermanent, delivery.ClassPoison:
		return false
	}
	return true
}

// longestRun returns the change in a series that a node has watched for longest. Every node counts the same duplicates,
// so their tracks must not be added up.
func (v *view) longestRun(series history.Series, nodes ...string) (longest history.Track, ok bool) {
	for _, node := range nodes {
		if v.reports[node] == nil {
			continue
		}
		for _, r := range v.reports[node].Repeated {
			if r.Series == series && r.Track.Run.Periods > longest.Run.Periods {
				longest, ok = r.Track, true
			}
		}
	}
	return longest, ok
}

// describeRise compares the share during a run with the usual one, if the track has seen that.
func (v *view) describeRise(t history.Track) string {
	share := func(x float64) string {
		if x < 0.01 {
			return "under " + percent(0.01)
		}
		return percent(x)
	}

	text := fmt.Sprintf("Their share has been %s for %s", share(t.Run.Total.Share()), humanize.Duration(v.now.Sub(t.Run.Since)))
	if usual, ok := t.Observed(); ok {
		text += ", and was " + share(usual) + " before"
	}
	return text
}

func acceptHint(warning, where string) string {
	return " If this is intended, set accept_warnings: [" + warning + "] on the " + where + "."
}

func (v *view) duplicatesFinding(name string, index uint64) (apitype.Finding, bool) {
	track, ok := v.longestRun(history.Series{ChannelIndex: index}, slices.Sorted(maps.Keys(v.reports))...)
	if !ok {
		return apitype.Finding{}, false
	}
	return outcomesChanged.of(apitype.Warning, apitype.Finding{
		Title:       "Channel " + name + " keeps receiving duplicates",
		Channel:     name,
		Since:       track.Run.Since.UTC(),
		Cause:       "It has dropped " + humanize.Count(track.Run.Total.Bad, "duplicate") + ". " + v.describeRise(track) + ". The cause is unknown",
		Consequence: "If different events get the same id, all but the first are lost.",
		Remedy: "Check that the sender gets its responses in time, and that each event has its own id." +
			acceptHint(spec.WarningDuplicates, "channel"),
		Command: "penstock channel show " + name,
	}), true
}

// repeatsFinding reports an emitter that delivers its events, but routinely needs more than one attempt.
func (v *view) repeatsFinding(e *emitter) (apitype.Finding, bool) {
	track, ok := v.longestRun(e.ref, e.Ledger.Owner)
	if !ok || !e.runs || e.declared.Accepts(spec.WarningRepeats) {
		return apitype.Finding{}, false
	}
	if e.loses() || !failuresRepeatWork(&e.status) {
		return apitype.Finding{}, false
	}

	count := track.Run.Total.Bad
	f := apitype.Finding{
		Title:       e.String() + " keeps repeating deliveries",
		Since:       track.Run.Since.UTC(),
		Cause:       "It has had " + humanize.Count(count, "failed attempt") + ". " + v.describeRise(track),
		Consequence: "Events arrive later, and may be processed more than once.",
		Remedy:      "Fix the destination, or raise the timeout if it is merely slow.",
		Command:     "penstock emitter show " + e.String(),
	}

	switch q := e.status.Queue; {
	case q != nil:
		f.Cause = "Its workers have made " + humanize.Count(count, "repeated receive") + ". " + v.describeRise(track) +
			". They fail, or take longer than the lease"
		f.Remedy = "Fix the workers, or lengthen the lease (the visibility timeout)."
		if q.RepeatedReceives > 0 {
			f.Command = "penstock explain " + v.deps.Machine.MessageID(q.LastRepeated)
			f.Event = &apitype.FindingEvent{Position: apitype.Position(q.LastRepeated)}
		}
	case e.LastFailure != nil:
		f.Cause += ". The latest failure: " + withResponse(e.LastFailure.Error, e.LastFailure.Response)
	}

	f.Remedy += acceptHint(spec.WarningRepeats, "emitter")
	return outcomesChanged.of(apitype.Warning, f), true
}

// explainsRepeats reports whether a finding already describes the failed attempts of its emitter.
func explainsRepeats(f apitype.Finding) bool {
	return f.Severity == apitype.Critical || keysParked.is(f) || (problemOf(f) == problemDelivery && !emitterBehind.is(f))
}
