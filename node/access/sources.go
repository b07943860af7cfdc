package access

import (
	"fmt"
	"slices"

	"penstock/event"
)

// Sources is the set of sources that a producer may use on one channel. The zero value allows all.
//
// Source offsets and deduplication keys both include the source. So producers with separate sources cannot
// suppress each other's events, whether an id comes from the event, from an Idempotency-Key or from id_from.
type Sources struct {
	restricted bool
	patterns   []string
}

// Sources returns the sources that the actor's producer roles name for the channel. It does not replace Allow.
func (g *Authorizer) Sources(a Actor, channel string) Sources {
	if !g.Enabled() {
		return Sources{}
	}

	out := Sources{restricted: true}
	a, err := g.resolve(a)
	if err != nil {
		return out
	}

	for _, r := range a.rights.allow {
		if !r.matches(Producer, channel) {
			continue
		}
		if r.source == "" {
			return Sources{}
		}
		out.patterns = append(out.patterns, r.source)
	}
	return out
}

// All reports whether every source is allowed.
func (s Sources) All() bool { return !s.restricted }

// Contains reports whether the source is allowed.
func (s Sources) Contains(source string) bool {
	return s.All() || slices.ContainsFunc(s.patterns, func(p string) bool { return matchPattern(p, source) })
}

// Check returns an error that wraps ErrForbidden if the offset, which may be nil, or an event has another source.
func (s Sources) Check(offset *event.Offset, events []event.Event) error {
	if s.All() {
		return nil
	}
	if offset != nil && !s.Contains(offset.Source) {
		return s.rejection("the offset", offset.Source)
	}
	for i := range events {
		if !s.Contains(events[i].Source) {
			return s.rejection(fmt.Sprintf("event %d", i), events[i].Source)
		}
	}
	return nil
}

func (s Sources) rejection(subject, source string) error {
	return fmt.Errorf("%w: %s has the source %.128q, but this producer may only use %q",
		ErrForbidden, subject, source, s.patterns)
}
