package console

import (
	"cmp"
	"fmt"
	"slices"
	"strings"

	"penstock/client/apitype"
)

// maxWatchedRuns limits the searches of a refresh, and the length of its address.
const maxWatchedRuns = 64

// run is a channel's events from first up to, but not including, end. A zero position leaves that side open.
type run struct{ first, end apitype.Position }

// bounds returns the After and Before of a search that covers the run.
func (r run) bounds() (after uint64, before apitype.Position) {
	return max(r.first.Index, 1) - 1, r.end
}

// has reports whether a run with an end includes a position.
func (r run) has(p apitype.Position) bool { return p.Compare(r.first) >= 0 && p.Compare(r.end) < 0 }

// watchList has the events that Follow live looks at again. It holds runs, so that a backlog takes no more space than one event.
type watchList []run

func parseWatchList(text string) (list watchList, err error) {
	for item := range strings.FieldsSeq(text) {
		if len(list) == maxWatchedRuns {
			return nil, fmt.Errorf("want at most %d ranges", maxWatchedRuns)
		}

		var r run
		first, end, _ := strings.Cut(item, "-")
		if r.first, err = apitype.ParsePosition(first); err != nil {
			return nil, err
		}
		if r.end, err = apitype.ParsePosition(end); err != nil {
			return nil, err
		}
		list = append(list, r)
	}
	return list, nil
}

func (w watchList) String() string {
	var items []string
	for _, r := range w {
		items = append(items, r.first.String()+"-"+r.end.String())
	}
	return strings.Join(items, " ")
}

// add watches the unsettled events, except those that are shown already because they match at another emitter.
func (w *watchList) add(unsettled, shown []apitype.FoundEvent) {
	isShown := map[apitype.Position]bool{}
	for _, e := range shown {
		isShown[e.Position] = true
	}

	var previousSeq uint64
	for _, e := range sortedEvents(unsettled) {
		if isShown[e.Position] {
			continue
		}

		if e.Seq+1 == previousSeq {
			(*w)[len(*w)-1].first = e.Position
		} else {
			*w = append(*w, run{e.Position, apitype.Position{Index: e.Position.Index, Ordinal: e.Position.Ordinal + 1}})
		}
		previousSeq = e.Seq
	}
}

// addRest watches what lies before the events that were just added. It extends their oldest run if that is adjacent, so that a
// backlog is not split further by each refresh.
func (w *watchList) addRest(rest run) {
	if last := len(*w) - 1; last >= 0 && (*w)[last].first == rest.end {
		(*w)[last].first = rest.first
		return
	}
	*w = append(*w, rest)
}

func (w watchList) sort() {
	slices.SortFunc(w, func(a, b run) int { return a.first.Compare(b.first) })
}

// dropOldest shortens the list to maxWatchedRuns, and reports whether it was longer.
func (w *watchList) dropOldest() bool {
	w.sort()
	excess := max(0, len(*w)-maxWatchedRuns)
	*w = (*w)[excess:]
	return excess > 0
}

// joinNearest shortens the list to maxWatchedRuns without losing an event. It keeps the widest gaps, so an event that has been
// pending for days stays apart from the recent ones.
func (w *watchList) joinNearest() {
	runs := *w
	if len(runs) <= maxWatchedRuns {
		return
	}
	runs.sort()

	// Each of these is the index of a run that follows a gap.
	var starts []int
	for i := 1; i < len(runs); i++ {
		starts = append(starts, i)
	}
	gap := func(i int) uint64 { return runs[i].first.Index - min(runs[i-1].end.Index, runs[i].first.Index) }
	slices.SortStableFunc(starts, func(a, b int) int { return cmp.Compare(gap(b), gap(a)) })
	starts = starts[:maxWatchedRuns-1]

	joined := watchList{runs[0]}
	for i := 1; i < len(runs); i++ {
		if slices.Contains(starts, i) {
			joined = append(joined, runs[i])
			continue
		}
		last := &joined[len(joined)-1]
		last.end = laterPosition(last.end, runs[i].end)
	}
	*w = joined
}
