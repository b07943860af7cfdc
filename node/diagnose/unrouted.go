package diagnose

import (
	"context"
	"maps"
	"slices"
	"sync"
	"time"

	"penstock/client/apitype"
	"penstock/event"
	"penstock/fsm"
	"penstock/internal/spec"
	"penstock/node/history"
)

// A period lasts until it has minRouted events, because the share of fewer says little. Its latest maxRouted are sampled.
const minRouted, maxRouted = 20, 200

// unrouted tracks the share of a channel's events that no emitter selects.
type unrouted struct {
	Track   history.Track  `json:"track"`
	Example event.Position `json:"example,omitzero"`

	// The current period began at this time, after the event with this sequence number.
	Began time.Time `json:"began"`
	After uint64    `json:"after"`

	// These give the usual number of such events per second. Older periods fade out.
	UsualEvents  float64 `json:"usual_events,omitempty"`
	UsualSeconds float64 `json:"usual_seconds,omitempty"`
}

// endPeriod adds a sample of the events up to the sequence number last.
func (u *unrouted) endPeriod(now time.Time, last uint64, sampled history.Period) {
	began := u.Began
	events, seconds := sampled.Share()*float64(last-u.After), now.Sub(began).Seconds()
	u.Began, u.After = now, last

	// The share also rises when the other events stop, as in a night with only heartbeats. Such a period says nothing.
	hasUsualRate := events*u.UsualSeconds <= 2*u.UsualEvents*seconds
	if hasUsualRate && u.Track.IsUnusual(unroutedRule, sampled) {
		return
	}

	u.Track.Add(unroutedRule, began, sampled)
	if u.Track.Run.Periods == 0 {
		const kept = 0.99
		u.UsualEvents = kept*u.UsualEvents + events
		u.UsualSeconds = kept*u.UsualSeconds + seconds
	}
}

// unroutedTracks has the tracks by the index of their channel. It is safe for concurrent use.
type unroutedTracks struct {
	mu        sync.Mutex
	byChannel map[uint64]unrouted
}

func (t *unroutedTracks) all() map[uint64]unrouted {
	t.mu.Lock()
	defer t.mu.Unlock()
	return maps.Clone(t.byChannel)
}

func (t *unroutedTracks) set(all map[uint64]unrouted) {
	t.mu.Lock()
	defer t.mu.Unlock()
	t.byChannel = all
}

// changed returns the tracks that are a finding.
func (t *unroutedTracks) changed() map[uint64]unrouted {
	all := t.all()
	maps.DeleteFunc(all, func(_ uint64, u unrouted) bool { return !u.Track.HasChanged(unroutedRule) })
	return all
}

// reviewUnrouted samples the channels that have enough new events. Those for which it has no time go first in the next pass.
func (s *Service) reviewUnrouted(ctx context.Context, now time.Time) {
	ctx, cancel := context.WithTimeout(ctx, trialTime)
	defer cancel()

	before, next := s.unrouted.all(), map[uint64]unrouted{}
	channels := s.deps.Machine.Channels()
	slices.SortFunc(channels, func(a, b fsm.ChannelInfo) int { return before[a.Index].Began.Compare(before[b.Index].Began) })

	for _, c := range channels {
		if len(c.Spec.Emitters) == 0 || c.Spec.Accepts(spec.WarningUnrouted) {
			continue
		}

		u, ok := before[c.Index]
		if !ok || c.Seq < u.After {
			u.Began, u.After = now, c.Seq
		}
		if c.Seq-u.After >= minRouted && ctx.Err() == nil {
			s.sampleUnrouted(ctx, now, &c, &u)
		}
		next[c.Index] = u
	}
	s.unrouted.set(next)
}

// sampleUnrouted ends the channel's period, unless ctx ends first.
func (s *Service) sampleUnrouted(ctx context.Context, now time.Time, c *fsm.ChannelInfo, u *unrouted) {
	count := min(c.Seq-u.After, maxRouted)
	selections := narrowSelections(&c.Spec)
	if len(selections) < len(c.Spec.Emitters) {
		// An emitter takes everything, so there is no need to read the log.
		u.endPeriod(now, c.Seq, history.Period{Good: count})
		return
	}

	// A filter is tried only on events that it really decides, so the result reveals nothing new about their data.
	for i := range c.Spec.Emitters {
		e, _ := s.deps.Machine.EmitterNamed(c.Index, c.Spec.Emitters[i].Name)
		count = min(count, c.Seq-min(c.Seq, max(e.SelectionSeq, e.StartSeq)))
	}

	found, err := s.deps.Filters.TryAll(ctx, selections, s.sampleOf(ctx, c.Index, count)())
	if err != nil {
		return
	}
	if found.Unselected > 0 {
		u.Example = found.Example
	}
	u.endPeriod(now, c.Seq, history.Period{Bad: found.Unselected, Good: found.Selected})
}

// unroutedFinding uses the track of the node that has watched the rise for longest, because all sample the same events.
func (v *view) unroutedFinding(c *fsm.ChannelInfo) (apitype.Finding, bool) {
	var u unrouted
	for _, node := range slices.Sorted(maps.Keys(v.reports)) {
		if other := v.reports[node].Unrouted[c.Index]; other.Track.Run.Periods > u.Track.Run.Periods {
			u = other
		}
	}
	if u.Track.Run.Periods == 0 || c.Spec.Accepts(spec.WarningUnrouted) || v.mismatches.explainsLoss(c.Index) {
		return apitype.Finding{}, false
	}

	return outcomesChanged.of(apitype.Warning, apitype.Finding{
		Title:       "More events than usual on channel " + c.Name + " reach no emitter",
		Channel:     c.Name,
		Since:       u.Track.Run.Since.UTC(),
		Cause:       "Samples of its events include some that no emitter selects. " + v.describeRise(u.Track),
		Consequence: "Nobody receives these events, and they are gone once retention.keep has passed.",
		Remedy: "Add an emitter or widen one, and then replay the missed events to it. " + mustAcceptStored +
			acceptHint(spec.WarningUnrouted, "channel"),
		Command: "penstock explain " + v.deps.Machine.MessageID(u.Example),
		Event:   &apitype.FindingEvent{Position: apitype.Position(u.Example)},
	}), true
}
