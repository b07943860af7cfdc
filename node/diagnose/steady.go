package diagnose

import (
	"cmp"
	"slices"
	"strings"
	"sync"
	"time"

	"penstock/client/apitype"
)

const (
	// alertHold is how long the metrics keep a finding that has raised an alert, after it was last seen.
	alertHold = 5 * time.Minute
	// warningAlertsAfter is the "for" of the alert rule for warnings. A shorter warning is not held for alertHold,
	// because the hold itself would raise the alert.
	warningAlertsAfter = 5 * time.Minute

	// flapGap is the longest gap that counts as flapping, and also how long status keeps a flapping finding. It is
	// longer than a minute, which is the period of most rate limits.
	flapGap = 90 * time.Second
	// flapReturns is how often a finding must have come back to count as flapping.
	flapReturns = 2

	// maxIncidents bounds the memory. Further findings are reported as they are, without hysteresis.
	maxIncidents = 1000
)

// incidentKey has the labels of an alert, apart from its severity.
type incidentKey struct {
	problem, channel, emitter, source, node string
}

func incidentKeyOf(f apitype.Finding) incidentKey {
	key := incidentKey{
		problem: problemOf(f),
		channel: f.Channel,
		emitter: f.Emitter,
		source:  f.Source,
	}

	// In other findings, the node changes with the leader, the owner or the number of affected nodes.
	if key.problem == problemNode {
		key.node = f.Node
	}
	return key
}

// episode is a period in which something was true, apart from short gaps.
type episode struct {
	first, last time.Time
	active      bool // at the latest observation
	returns     int  // how often it has come back after a gap
}

// observe records whether the condition is active now, and counts how often it has returned. A gap longer than flapGap
// starts a new episode.
func (e *episode) observe(active bool, now time.Time) {
	wasActive := e.active
	e.active = active
	if !active {
		return
	}

	switch {
	case now.Sub(e.last) > flapGap:
		e.first = now
		e.returns = 0
	case !wasActive:
		e.returns++
	}
	e.last = now
}

// isFlapping reports whether the condition keeps coming back. The changes must span flapGap, so a few quick ones, such as
// those of a restart, do not count.
func (e *episode) isFlapping(now time.Time) bool {
	return e.returns >= flapReturns && e.last.Sub(e.first) >= flapGap && now.Sub(e.last) <= flapGap
}

// incident is what a node remembers of the findings with one key. It holds none of their text, because that may
// quote a destination's response, which the next caller may not be allowed to read.
type incident struct {
	kind kind   // of the latest finding
	node string // of the latest finding

	present, critical episode

	// The metrics keep the incident, and keep it critical, until these times.
	alertUntil, criticalUntil time.Time
}

// observe records the incident's most urgent finding, which is nil if there is none at the moment.
func (in *incident) observe(f *apitype.Finding, now time.Time) {
	isCritical := f != nil && f.Severity == apitype.Critical
	in.present.observe(f != nil, now)
	in.critical.observe(isCritical, now)
	if f == nil {
		return
	}
	in.kind = kind(f.Kind)
	in.node = f.Node

	// An emitter that is catching up is still late, so its critical alert lasts until it has caught up.
	stillLate := in.kind == emitterBehind && now.Before(in.criticalUntil)
	if isCritical || stillLate {
		in.criticalUntil = now.Add(alertHold)
	}

	// A critical alert is held by criticalUntil, so that no warning follows it merely because of the hold.
	if now.Sub(in.present.first) >= warningAlertsAfter || now.Before(in.alertUntil) {
		in.alertUntil = now.Add(alertHold)
	}
}

// statusSeverity returns the lowest severity with which status shows the incident, or "" if it is not held.
func (in *incident) statusSeverity(now time.Time) string {
	switch {
	case in.critical.isFlapping(now):
		return apitype.Critical
	case in.present.isFlapping(now):
		return apitype.Warning
	}
	return ""
}

// alertSeverity is statusSeverity for the metrics.
func (in *incident) alertSeverity(now time.Time) string {
	switch {
	case now.Before(in.criticalUntil):
		return apitype.Critical
	case now.Before(in.alertUntil):
		return apitype.Warning
	}
	return in.statusSeverity(now)
}

// placeholder stands in for the incident's finding while that is absent.
func (in *incident) placeholder(key incidentKey, severity string) apitype.Finding {
	f := apitype.Finding{
		Cause:       in.kind.summary(),
		Consequence: "That is not the case right now, but it has come and gone repeatedly in the last few minutes.",
		Remedy:      "Look again in a minute for the details. If you have fixed the cause, this finding ends by itself.",
		Channel:     key.channel,
		Emitter:     key.emitter,
		Source:      key.source,
		Node:        in.node,
	}

	subject := cmp.Or(key.channel, in.node, "The cluster")
	if name := cmp.Or(key.emitter, key.source); name != "" {
		subject += "/" + name
	}
	f.Title = subject + " has a recurring problem"

	return in.kind.of(severity, f)
}

// incidents gives all findings their hysteresis, so that one incident is one alert. It learns from the findings that
// this node computes for status requests and scrapes. The zero value is ready, and safe for concurrent use.
type incidents struct {
	mu    sync.Mutex
	byKey map[incidentKey]*incident
}

// observe records the current findings of the whole cluster, which must be ranked.
func (s *incidents) observe(findings []apitype.Finding) {
	s.mu.Lock()
	defer s.mu.Unlock()
	now := time.Now()

	if s.byKey == nil {
		s.byKey = map[incidentKey]*incident{}
	}
	for key, in := range s.byKey {
		if now.Sub(in.present.last) > alertHold {
			delete(s.byKey, key)
		}
	}

	mostUrgent := map[incidentKey]*apitype.Finding{}
	for i, f := range findings {
		key := incidentKeyOf(f)
		if mostUrgent[key] == nil {
			mostUrgent[key] = &findings[i]
		}
		if s.byKey[key] == nil && len(s.byKey) < maxIncidents {
			s.byKey[key] = &incident{}
		}
	}

	for key, in := range s.byKey {
		in.observe(mostUrgent[key], now)
	}
}

// forStatus adds only the incidents that are flapping, so that other findings end as soon as their cause is fixed.
func (s *incidents) forStatus(findings []apitype.Finding) []apitype.Finding {
	return s.hold(findings, (*incident).statusSeverity)
}

// forAlerts adds the incidents whose alerts must go on.
func (s *incidents) forAlerts(findings []apitype.Finding) []apitype.Finding {
	return s.hold(findings, (*incident).alertSeverity)
}

// hold returns the findings, ranked, with each incident present at no less than the severity that severityOf returns.
func (s *incidents) hold(findings []apitype.Finding, severityOf func(*incident, time.Time) string) []apitype.Finding {
	s.mu.Lock()
	defer s.mu.Unlock()
	now := time.Now()

	all := ranked(slices.Clone(findings))
	present := map[incidentKey]bool{}
	for i, f := range all {
		key := incidentKeyOf(f)
		if present[key] {
			continue
		}
		present[key] = true

		in := s.byKey[key]
		if in != nil && f.Severity != apitype.Critical && severityOf(in, now) == apitype.Critical {
			all[i].Severity = apitype.Critical
			all[i].Remedy = "It has been critical repeatedly in the last few minutes, so check that the improvement lasts. " + f.Remedy
		}
	}

	var absent []apitype.Finding
	for key, in := range s.byKey {
		if severity := severityOf(in, now); severity != "" && !present[key] {
			absent = append(absent, in.placeholder(key, severity))
		}
	}
	slices.SortFunc(absent, func(a, b apitype.Finding) int { return strings.Compare(a.Title, b.Title) })

	return ranked(append(all, absent...))
}
