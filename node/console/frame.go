package console

import (
	"cmp"
	"maps"
	"net/url"
	"slices"
)

// choice is one of several links, of which one leads to the current page.
type choice struct {
	Label, URL string
	Current    bool
}

type navItem struct {
	choice
	Icon  string // an SVG path
	Count uint64
}

// Nav returns the sections of the console.
func (v *visit) Nav() []navItem {
	item := func(label, icon string, names ...string) navItem {
		return navItem{choice: choice{label, cmp.Or(names[0], "./"), slices.Contains(names, v.name)}, Icon: icon}
	}

	letters := item("Dead letters", "M2 9l2-6h8l2 6v4H2zM2 9h4l1 2h2l1-2h4", "dead-letters")
	letters.Count = v.Status.Totals.Dead + v.Status.Totals.Poison + v.Status.Totals.Parked

	items := []navItem{
		item("Overview", "M2 9h3l2-6 3 10 2-4h2", ""),
		item("Events", "M3 4h10M3 8h10M3 12h6", "events", "event", "find"),
		item("Channels", "M2 5c3-2 4 2 6 0s4 1 6 0M2 11c3-2 4 2 6 0s4 1 6 0", "channels", "channel", "source"),
		item("Emitters", "M2 8h8M7 5l3 3-3 3M13 3v10", "emitters", "emitter"),
		letters,
		item("Jobs", "M13 8a5 5 0 1 1-1.6-3.7M13 2v3h-3", "jobs", "job", "range"),
		item("Cluster", "M6 2h4v4H6zM2 10h4v4H2zM10 10h4v4h-4zM7 6l-3 4M9 6l3 4M6 12h4", "cluster"),
	}
	if v.MayAudit() {
		items = append(items, item("Audit", "M4 2h8v12H4zM6 6h4M6 9h4", "audit"))
	}
	return items
}

// link returns the relative address of a page. It takes pairs of a name and a value, and leaves out empty values.
func link(page string, pairs ...string) string { return linkWith(page, url.Values{}, pairs) }

// With returns the address of this page with other values for some parameters.
func (v *visit) With(pairs ...string) string { return linkWith(v.name, maps.Clone(v.query), pairs) }

// RowLink is With for a link that every row of a table has. It leaves out the page's own parameters if they are too long to
// repeat that often.
func (v *visit) RowLink(pairs ...string) string {
	return cmp.Or(localPage(v.With(pairs...)), link(v.name, pairs...))
}

// returnAddress is With for the page to which an action leads back. It returns "" for an address that done would ignore.
func (v *visit) returnAddress(pairs ...string) string { return localPage(v.With(pairs...)) }

func linkWith(page string, query url.Values, pairs []string) string {
	for pair := range slices.Chunk(pairs, 2) {
		query.Set(pair[0], pair[1])
	}
	maps.DeleteFunc(query, func(_ string, values []string) bool { return values[0] == "" })

	page = cmp.Or(page, "./")
	if len(query) == 0 {
		return page
	}
	return page + "?" + query.Encode()
}

// timeRange adds the choice of time ranges to the page, and returns the selected one.
func (v *visit) timeRange() string {
	chosen := cmp.Or(v.Param("last"), "1h")
	for _, last := range []string{"15m", "1h", "24h", "7d"} {
		v.Ranges = append(v.Ranges, choice{last, v.With("last", last), last == chosen})
	}
	return chosen
}
