package diagnose

import (
	"context"
	"fmt"
	"math"
	"math/rand/v2"
	"slices"
	"sync"
	"time"

	"penstock/client/apitype"
	"penstock/fsm"
	"penstock/internal/delivery"
	"penstock/internal/expr"
	"penstock/internal/humanize"
	"penstock/internal/spec"
	"penstock/node/dispatch/routing"
	"penstock/node/storage/logread"
)

// A wrong filter causes no error, so it is found in two steps. The replicated state shows an emitter that has matched
// nothing for unusually long. A trial on the latest events of the log then shows why. Every node does both, so a restart
// or a move of the owner loses nothing.

const (
	// missedMatches is the number of matches that must be overdue, at the emitter's earlier rate of matches. Chance
	// explains such a gap once in 500 million times.
	missedMatches = 20
	// rareMatch is how long a new filter may match nothing, unless it has lost a field or a type that used to match. It may
	// be narrow on purpose.
	rareMatch = 10 * time.Minute
	// trialTime limits the trials of one request, and of one pass over the channels.
	trialTime = time.Second
)

// gap is the events that an emitter has filtered since its last match, or since its selection changed.
type gap struct {
	lastMatch, lastChange uint64 // sequence numbers
}

func gapOf(e *fsm.EmitterInfo) gap { return gap{max(e.SelectedSeq, e.StartSeq), e.SelectionSeq} }

// after returns the sequence number before its first event.
func (g gap) after() uint64 { return max(g.lastMatch, g.lastChange) }

func gapLength(e *fsm.EmitterInfo) uint64 { return e.DecidedSeq - min(e.DecidedSeq, gapOf(e).after()) }

func matchesOf(e *fsm.EmitterInfo) uint64 {
	decided := e.DecidedSeq - e.StartSeq
	return decided - min(decided, e.Filtered)
}

// matchesOverdue reports whether the gap is too long to be chance.
func matchesOverdue(e *fsm.EmitterInfo) bool {
	before := gapOf(e).after() - e.StartSeq
	return before > 0 && float64(gapLength(e))*float64(matchesOf(e))/float64(before) >= missedMatches
}

// hasMatched reports whether the emitter's present selection has matched an event.
func hasMatched(e *fsm.EmitterInfo) bool { return e.SelectedSeq > max(e.SelectionSeq, e.StartSeq) }

// suspect reports whether a trial may find a mistake.
func suspect(e *fsm.EmitterInfo) bool {
	if e.Spec.Selection().All() || e.Spec.Draining || e.Spec.Accepts(spec.WarningNoMatch) || gapLength(e) < missedMatches {
		return false
	}
	if hasMatched(e) {
		return matchesOf(e) >= missedMatches && matchesOverdue(e)
	}
	return e.Spec.Filter != "" || matchesOverdue(e)
}

// mismatch is a mistake that a trial has found. It holds for as long as its gap lasts.
type mismatch struct {
	gap       gap
	cause     string
	critical  bool
	displaced bool      // no field is missing, but other events have taken the place of the matches
	since     time.Time // zero if the log no longer has that event
	fromIndex uint64    // for the replay
	lastTried uint64    // the sequence number of the gap's last event at the time of the trial
}

// mismatches are the results of the latest trials.
type mismatches struct {
	// Only checkFilters uses these. A channel is tried again after new events, so an idle one costs nothing.
	changes *fsm.Watch
	due     map[uint64]bool

	mu        sync.Mutex
	byChannel map[uint64]map[delivery.EmitterRef]*mismatch
}

// of returns the mismatch recorded for an emitter, or nil if there is none or it no longer applies.
func (m *mismatches) of(machine *fsm.Machine, ref delivery.EmitterRef) *mismatch {
	m.mu.Lock()
	found := m.byChannel[ref.ChannelIndex][ref]
	m.mu.Unlock()
	if found == nil {
		return nil
	}

	if e, ok := machine.Emitter(ref); !ok || gapOf(&e) != found.gap || !suspect(&e) {
		return nil
	}
	return found
}

// explainsLoss reports whether an emitter of the channel has stopped matching, which says more than a share of events does.
func (m *mismatches) explainsLoss(channelIndex uint64) bool {
	m.mu.Lock()
	defer m.mu.Unlock()

	for _, found := range m.byChannel[channelIndex] {
		if found.critical || found.displaced {
			return true
		}
	}
	return false
}

func (m *mismatches) set(channelIndex uint64, found map[delivery.EmitterRef]*mismatch) {
	m.mu.Lock()
	defer m.mu.Unlock()

	if len(found) == 0 {
		delete(m.byChannel, channelIndex)
		return
	}
	m.byChannel[channelIndex] = found
}

// checkFilters tries the suspect emitters of the channels that have changed. Those for which it has no time stay due. It
// is not safe for concurrent use with itself.
func (s *Service) checkFilters(ctx context.Context) {
	m := &s.mismatches
	if m.changes == nil {
		m.changes = s.deps.Machine.WatchEvents()
	}
	for _, index := range m.changes.Take() {
		m.due[index] = true
	}

	began := time.Now()
	for index := range m.due {
		if time.Since(began) >= trialTime || ctx.Err() != nil {
			return
		}
		if s.checkChannel(ctx, index) {
			delete(m.due, index)
		}
	}
}

// checkChannel runs trials for the suspect emitters of a channel. It returns false if the result may change without a new
// event.
func (s *Service) checkChannel(ctx context.Context, index uint64) (settled bool) {
	ctx, cancel := context.WithTimeout(ctx, trialTime)
	defer cancel()

	c, _ := s.deps.Machine.ChannelByIndex(index)
	sample := s.sampleOf(ctx, index, routing.FullSample)
	found := map[delivery.EmitterRef]*mismatch{}
	settled = true

	// The order is random, so that it isn't always the same emitters for which the time runs out.
	for _, i := range rand.Perm(len(c.Spec.Emitters)) {
		e, ok := s.deps.Machine.EmitterNamed(index, c.Spec.Emitters[i].Name)
		if !ok || e.Spec.Selection().All() {
			continue
		}
		if e.DecidedSeq < e.CutSeq {
			settled = false
		}
		if !suspect(&e) {
			continue
		}

		m, final := s.findMismatch(ctx, &c.Spec, &e, sample())
		if !final {
			settled = false
		}
		if m != nil {
			found[e.EmitterRef] = m
		}
	}

	s.mismatches.set(index, found)
	return settled
}

// sampleOf reads the channel's latest count events when they are first needed.
func (s *Service) sampleOf(ctx context.Context, channelIndex, count uint64) func() routing.Sample {
	return sync.OnceValue(func() routing.Sample {
		applied, _ := s.deps.Machine.Applied()
		return routing.ReadSample(ctx, s.deps.Reader, s.deps.Machine, channelIndex, applied, count)
	})
}

// findMismatch runs a trial of the emitter's selection on the sample. It returns nil if matches may merely be rare. final
// is false if it is too early to say, or if the trial could not run, in which case the earlier result stands.
func (s *Service) findMismatch(ctx context.Context, c *spec.Channel, e *fsm.EmitterInfo, sample routing.Sample) (_ *mismatch, final bool) {
	m := &mismatch{gap: gapOf(e), critical: matchesOf(e) > 0, lastTried: e.DecidedSeq}
	inGap := sample[:min(uint64(len(sample)), gapLength(e))]
	minEvents := 1
	qualifier := ""
	if hasMatched(e) {
		// Only the producer can have changed. The gap may begin with events that were filtered as usual and still have
		// the field, so judge only its newer half.
		sample = inGap[:min(uint64(len(inGap)), max(gapLength(e)/2, missedMatches))]
		minEvents = max(1, min(len(sample), missedMatches))

		// Events of other types than that of the last match may never have had the field.
		if matched, ok := s.typeOf(ctx, e, m.gap.lastMatch); ok {
			sample = slices.DeleteFunc(slices.Clone(sample), func(other routing.SampledEvent) bool { return other.Type != matched })
			qualifier = " with the type of its last match"
		}
	}

	trial, err := s.deps.Filters.Try(ctx, e.Spec.Selection(), sample)
	if err != nil || ctx.Err() != nil {
		return s.mismatches.of(s.deps.Machine, e.EmitterRef), false
	}

	m.since, _ = s.timeOf(ctx, e, m.gap.after()+1)

	// If FirstOf fails, the replay still begins at the oldest event.
	m.fromIndex, _ = s.deps.Reader.FirstOf(e.ChannelIndex)
	if first, ok := s.eventAt(ctx, e, m.gap.lastMatch+1); ok {
		m.fromIndex = first.Position().Index
	}

	m.cause = whyNoMatch(trial) + qualifier
	changed := !hasMatched(e)
	switch {
	case !changed && trial.Matches == 0 && (trial.Events < minEvents || trial.MissingField() == ""):
		return s.findDisplaced(ctx, c, e, m, inGap)
	case trial.Events < minEvents || trial.Matches > 0:
		return nil, true
	case changed && matchesOverdue(e) && (trial.OfTypes == 0 || trial.MissingField() != ""):
		return m, true
	case trial.MissingField() == "" && !(changed && matchesOverdue(e)):
		return nil, true
	case changed && s.deps.Cluster.Now().Sub(m.since) < rareMatch:
		return nil, false
	}
	return m, true
}

// findDisplaced is findMismatch for a producer that may have changed a type or a value. Matches also stop at night, so it
// returns m only if other events have taken their place, and these are not meant for another emitter.
func (s *Service) findDisplaced(ctx context.Context, c *spec.Channel, e *fsm.EmitterInfo, m *mismatch, inGap routing.Sample) (_ *mismatch, final bool) {
	// Keep an earlier result, because the events that it rests on may have left the log.
	if known := s.mismatches.of(s.deps.Machine, e.EmitterRef); known != nil && known.displaced {
		return known, true
	}

	// If the emitter used to match everything, there is no usual rate of filtered events to compare with.
	before := m.gap.lastMatch - e.StartSeq
	share := float64(matchesOf(e)) / float64(before)
	due, ok := m.since.Add(rareMatch), true
	if share < 1 {
		due, ok = displacedAt(m.gap.lastMatch, before, share, func(seq uint64) (time.Time, bool) { return s.timeOf(ctx, e, seq) })
	}
	if !ok {
		return nil, ctx.Err() == nil
	}
	if s.deps.Cluster.Now().Before(due) {
		return nil, false
	}

	others, err := s.deps.Filters.TryAll(ctx, narrowSelections(c), inGap[:min(len(inGap), maxRouted)])
	if err != nil || others.Unselected == 0 {
		return nil, err == nil
	}

	m.critical, m.displaced = false, true
	m.cause = "it used to match " + percent(share) + " of the events, so the producer may have changed a type or a value"
	return m, true
}

// displacedAt reports whether filtered events became more frequent when an emitter's matches stopped, and from when on
// the matches are overdue. Up to its last match, the emitter had seen before events and matched the given share of them.
func displacedAt(lastMatch, before uint64, share float64, timeOf func(seq uint64) (time.Time, bool)) (time.Time, bool) {
	stopped, ok := timeOf(lastMatch)
	if !ok {
		return time.Time{}, false
	}

	// Measure the earlier traffic over as few events as span rareMatch, or over those that the log still has.
	var perSecond float64
	for n := uint64(missedMatches - 1); n < before; n *= 2 {
		at, ok := timeOf(lastMatch - n)
		if !ok {
			break
		}
		perSecond = float64(n) / max(stopped.Sub(at).Seconds(), 1)
		if stopped.Sub(at) >= rareMatch && float64(n)*share >= missedMatches {
			break
		}
	}
	if perSecond == 0 {
		return time.Time{}, false
	}

	// Judge only the time until the matches are overdue, so that a job later in the night does not count. The extra
	// filtered events must make up for half of the missed matches, and be more than chance explains.
	events := max(rareMatch.Seconds()*perSecond, missedMatches/share)
	due := stopped.Add(time.Duration(events/perSecond) * time.Second)
	missed, expected := events*share, events*(1-share)
	reached, ok := timeOf(lastMatch + uint64(expected+max(missed/2, 4*math.Sqrt(expected))))
	return due, ok && !reached.After(due)
}

// narrowSelections returns the selections of the emitters that don't take every event.
func narrowSelections(c *spec.Channel) (all []spec.Selection) {
	for i := range c.Emitters {
		all = append(all, c.Emitters[i].Selection())
	}
	return slices.DeleteFunc(all, spec.Selection.All)
}

func (s *Service) timeOf(ctx context.Context, e *fsm.EmitterInfo, seq uint64) (time.Time, bool) {
	it, ok := s.eventAt(ctx, e, seq)
	if !ok {
		return time.Time{}, false
	}
	return time.Unix(0, it.Request.StampOf(it.I)).UTC(), true
}

func (s *Service) eventAt(ctx context.Context, e *fsm.EmitterInfo, seq uint64) (it logread.Item, found bool) {
	applied, _ := s.deps.Machine.Applied()
	err := s.deps.Reader.Numbered(ctx, e.ChannelIndex, seq, applied, nil, func(n logread.Numbered) bool {
		it, found = n.Item, true
		return false
	})
	return it, found && err == nil
}

func (s *Service) typeOf(ctx context.Context, e *fsm.EmitterInfo, seq uint64) (eventType string, ok bool) {
	it, ok := s.eventAt(ctx, e, seq)
	if !ok {
		return "", false
	}

	event, err := it.Request.Event(it.I)
	return event.Type, err == nil
}

// whyNoMatch describes a trial that had a missing field or no match, without revealing the content of any event.
func whyNoMatch(t *expr.Trial) string {
	events := humanize.Count(t.OfTypes, "event")
	if t.OfTypes < t.Events {
		events += " of its types"
	}

	switch field := t.MissingField(); {
	case t.OfTypes == 0:
		return "its types match none of the last " + humanize.Count(t.Events, "event")
	case field != "":
		return fmt.Sprintf("its filter reads %.200s, which is in none of the last %s", field, events)
	}
	return "its filter matches none of the last " + events
}

const mustAcceptStored = "The emitter's types and filter must accept the events as they were stored, so fixing only the producer recovers none of them."

func (v *view) mismatchFinding(e *emitter) apitype.Finding {
	m := e.mismatch
	info, _ := v.deps.Machine.Emitter(e.ref)
	dropped := info.DecidedSeq - min(info.DecidedSeq, m.gap.lastMatch)

	f := apitype.Finding{
		Title:       e.String() + " has never matched an event",
		Cause:       capitalize(m.cause, e.Name),
		Since:       m.since,
		Consequence: "It has filtered " + humanize.Count(dropped, "event") + " in a row. They are gone once retention.keep has passed.",
		Remedy: "Correct or widen the emitter, and then replay the dropped events. " + mustAcceptStored +
			" The replay also repeats any events in its range that were delivered." +
			" If matches are merely rare, set accept_warnings: [" + spec.WarningNoMatch + "] at the emitter.",
		Command: fmt.Sprintf("penstock replay %s/%s --from-index %d --expect-match %d-%d --wait",
			e.Channel, e.Name, max(m.fromIndex, 1), m.gap.lastMatch+1, m.lastTried),
		Event: v.example(e, m.lastTried),
	}
	if e.declared.Delays() {
		f.Remedy += " Dropped events that aren't due yet need --reschedule."
	}

	switch {
	case m.displaced:
		f.Title = e.String() + " filters out all events"
	case m.critical && m.gap.lastChange >= m.gap.lastMatch:
		f.Title = e.String() + " matches no event since its types or filter changed"
	case m.critical:
		f.Title = e.String() + " no longer matches any event"
	}
	return filterMismatch.of(severity(m.critical), f)
}
