package diagnose

import (
	"fmt"
	"maps"
	"slices"
	"strings"

	"penstock/internal/humanize"
	"penstock/internal/spec"
	"penstock/node/dispatch/routing"
)

// maxNamedTypes limits the types that one warning names.
const maxNamedTypes = 5

// typeCounts counts events by their type.
type typeCounts map[string]int

// tryAllTypes says which of the latest events the new types of the channel and of its emitters would leave out. That is often
// the point of a change, so it never fails the trial.
func (t *Trial) tryAllTypes(have, want *spec.Channel, sample func() routing.Sample, consumer bool) {
	if len(want.Types) > 0 && !slices.Equal(have.Types, want.Types) {
		if report := leftOut(have.Types, want.Types, sample(), consumer); report != "" {
			t.warnf("the channel's new types would not accept %s", report)
		}
	}

	for _, e := range want.Emitters {
		i := slices.IndexFunc(have.Emitters, func(old spec.Emitter) bool { return old.Name == e.Name })

		var before []string
		switch {
		case len(e.Types) == 0 || e.Draining:
			continue
		case i >= 0 && slices.Equal(have.Emitters[i].Types, e.Types):
			continue
		case !e.Accepts(spec.WarningNoMatch) && len(unusedTypes(e.Types, sample())) == len(e.Types):
			// trySelection reports types that match nothing.
			continue
		case i >= 0:
			before = have.Emitters[i].Types
		case e.Accepts(spec.WarningNoMatch) || len(unusedTypes(e.Types, sample())) == 0:
			// A new emitter is meant to leave events out, so only an entry that may be misspelt is worth a warning.
			continue
		}

		if report := leftOut(before, e.Types, sample(), consumer); report != "" {
			t.warnf("emitter %s: its new types would leave out %s", e.Name, report)
		}
	}
}

// leftOut describes the events that the types before take and those after don't, or returns "" if there are none. Only a
// consumer learns their types.
func leftOut(before, after []string, sample routing.Sample, consumer bool) string {
	counts, total := typeCounts{}, 0
	for _, e := range sample {
		if spec.MatchesType(before, e.Type) && !spec.MatchesType(after, e.Type) {
			counts[e.Type]++
			total++
		}
	}
	if total == 0 {
		return ""
	}

	report := humanize.Number(total) + " of the last " + humanize.Count(len(sample), "event")
	if consumer {
		report += ", which are " + counts.String()
	}
	if unused := unusedTypes(after, sample); len(unused) > 0 {
		report += fmt.Sprintf("; no recent event matches %.300s", strings.Join(unused, ", "))
	}
	return report
}

// String lists the most frequent types.
func (c typeCounts) String() string {
	types := slices.Sorted(maps.Keys(c))
	slices.SortStableFunc(types, func(a, b string) int { return c[b] - c[a] })

	var parts []string
	for _, name := range types[:min(len(types), maxNamedTypes)] {
		parts = append(parts, fmt.Sprintf("%.128q (%d)", name, c[name]))
	}
	if len(types) > maxNamedTypes {
		parts = append(parts, "and others")
	}
	return strings.Join(parts, ", ")
}

// unusedTypes returns the entries that match no event of the sample.
func unusedTypes(entries []string, sample routing.Sample) []string {
	return slices.DeleteFunc(slices.Clone(entries), func(entry string) bool {
		return slices.ContainsFunc(sample, func(e routing.SampledEvent) bool { return spec.MatchesType([]string{entry}, e.Type) })
	})
}
