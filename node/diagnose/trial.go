package diagnose

import (
	"context"
	"fmt"
	"maps"
	"slices"
	"strings"
	"sync"

	"penstock/fsm"
	"penstock/internal/humanize"
	"penstock/internal/spec"
	"penstock/node/dispatch/routing"
)

// These are the reasons why an expression is not tried.
const (
	untriedNoEvents = "there are no recent events for them"
	untriedNoRole   = "that requires the consumer role for the channel"
	untriedNoTime   = "the node ran out of time"
)

// Trial is the result of running a spec's new and changed expressions on the channel's latest events.
type Trial struct {
	Warnings []string

	// Failed means that an event would be poison, or that a filter reads a field which no event has. A filter that merely
	// matches nothing gets only a warning, because a new receiver often has no events yet.
	Failed bool

	untried map[string][]string // the names of emitters, by reason
}

// Untried returns one sentence for each reason why expressions were not tried.
func (t *Trial) Untried() []string {
	var notes []string
	for _, reason := range slices.Sorted(maps.Keys(t.untried)) {
		notes = append(notes, "could not try the expressions of "+strings.Join(t.untried[reason], ", ")+", because "+reason)
	}
	return notes
}

func (t *Trial) skip(emitter, reason string) {
	if !slices.Contains(t.untried[reason], emitter) {
		t.untried[reason] = append(t.untried[reason], emitter)
	}
}

func (t *Trial) warnf(format string, v ...any) {
	t.Warnings = append(t.Warnings, fmt.Sprintf(format, v...))
}

// TryExpressions runs the new and changed types and expressions of want on the latest events of the channel have, which is zero for
// a new channel. It takes at most a second.
//
// Only a consumer learns whether an expression is true or fails for any event, because that could confirm a guess of a value.
func (s *Service) TryExpressions(ctx context.Context, have fsm.ChannelInfo, want *spec.Channel, consumer bool) Trial {
	ctx, cancel := context.WithTimeout(ctx, trialTime)
	defer cancel()

	t := Trial{untried: map[string][]string{}}
	read := s.sampleOf(ctx, have.Index, routing.FullSample)
	sample := sync.OnceValue(func() routing.Sample { return read().AsIfNew(s.deps.Machine) })
	if have.Accepted > 0 {
		t.tryAllTypes(&have.Spec, want, sample, consumer)
	}

	for _, e := range want.Emitters {
		selection, transform := needsTrial(&have.Spec, &e)
		if !selection && !transform {
			continue
		}
		if have.Accepted == 0 || len(sample()) == 0 {
			t.skip(e.Name, untriedNoEvents)
			continue
		}

		if selection {
			s.trySelection(ctx, &t, &e, sample(), consumer)
		}
		if transform && consumer {
			s.tryTransform(ctx, &t, &e, sample())
		}
		if !consumer && (transform || e.Filter != "") {
			t.skip(e.Name, untriedNoRole)
		}
	}
	return t
}

// needsTrial reports which parts of an emitter need a trial. A changed selection passes other events to the transform, so the
// transform is then tried too.
func needsTrial(have *spec.Channel, e *spec.Emitter) (selection, transform bool) {
	i := slices.IndexFunc(have.Emitters, func(old spec.Emitter) bool { return old.Name == e.Name })
	sameSelection := i >= 0 && have.Emitters[i].Selection().Equal(e.Selection())
	sameOutput := sameSelection && have.Emitters[i].Transformation().Equal(e.Transformation())

	return !sameSelection && !e.Selection().All() && !e.Draining, !sameOutput && e.Transforms()
}

// trySelection warns if an emitter's selection matches none of the sample, or fails for some of it.
func (s *Service) trySelection(ctx context.Context, t *Trial, e *spec.Emitter, sample routing.Sample, consumer bool) {
	result, err := s.deps.Filters.Try(ctx, e.Selection(), sample)
	if err != nil {
		t.skip(e.Name, untriedNoTime)
		return
	}

	lacksField := result.MissingField() != ""
	matchesNothing := result.OfTypes == 0 || (consumer && result.Matches+result.Failures == 0)
	switch {
	case (lacksField || matchesNothing) && !e.Accepts(spec.WarningNoMatch):
		t.Failed = t.Failed || lacksField
		t.warnf("emitter %s: %s; if that is intended, set accept_warnings: [%s]", e.Name, whyNoMatch(result), spec.WarningNoMatch)
	case consumer && result.Failures > 0:
		t.Failed = true
		t.warnf("emitter %s: its filter fails for %s of the last %s, which would be poison or parked; penstock channel test shows why",
			e.Name, humanize.Number(result.Failures), humanize.Count(result.OfTypes, "event"))
	case result.OfTypes == 0 && e.Filter != "":
		t.skip(e.Name, untriedNoEvents)
	}
}

// tryTransform warns if an emitter's transform fails for events that the emitter selects.
func (s *Service) tryTransform(ctx context.Context, t *Trial, e *spec.Emitter, sample routing.Sample) {
	result, err := s.deps.Filters.TryTransform(ctx, e, sample)
	switch {
	case err != nil:
		t.skip(e.Name, untriedNoTime)
	case result.Selected == 0:
		t.skip(e.Name, untriedNoEvents)
	case result.Failures > 0:
		t.Failed = true
		t.warnf("emitter %s: an expression fails for %s of the last %s that it selects, which would be poison or parked: %s",
			e.Name, humanize.Number(result.Failures), humanize.Count(result.Selected, "event"), result.Reason)
	}
}
