package console

import (
	"cmp"
	"math/rand/v2"
	"net/http"
	"slices"
	"strconv"
	"time"

	"penstock/client"
	"penstock/client/apitype"
)

const (
	// followRows is the most new rows in a refresh. The script keeps no more than that.
	followRows = 300

	// unsettledPageEvents is the largest page that the API allows.
	unsettledPageEvents = 500

	// maxUnsettledAtStart limits the memory that the first page needs for a backlog.
	maxUnsettledAtStart = 10_000

	// followTimeout ends the search for unsettled events, or the checks of watched ones, in one request.
	followTimeout = time.Second
)

// follow serves Follow live. The first page lists the newest events, and each refresh lists those that have matched since.
//
// Its cursor has two parts, because an event can reach a state long after it arrived. The parameter after is the log index up to
// which all events were looked at, and watch lists those among them that may still reach the state.
func (v *visit) follow(o client.SearchOptions, view *eventsView) error {
	after, err := strconv.ParseUint(cmp.Or(v.Param("after"), "0"), 10, 64)
	if err != nil {
		return rejection(http.StatusBadRequest, "after: must be a log index")
	}
	watched, err := parseWatchList(v.Param("watch"))
	if err != nil {
		return rejection(http.StatusBadRequest, "watch: "+err.Error())
	}

	f := follower{visit: v, channel: view.Channel, options: o}
	if after == 0 {
		err = f.start(view)
	} else {
		err = f.refresh(after, watched, view)
	}
	if err != nil {
		return err
	}

	// Joining two runs also watches the events between them. If most of those are in the state, they would be listed as new.
	if o.State == "delivered" || o.State == "filtered" {
		view.LostTrack = f.watch.dropOldest() || view.LostTrack
	} else {
		f.watch.joinNearest()
	}

	// The page's own links lead to a first page.
	v.query.Del("watch")
	v.Live = live{fastRefresh, v.With("after", strconv.FormatUint(max(f.reached, after), 10), "watch", f.watch.String(), "before", "")}
	return nil
}

// earlierStates returns the states from which a delivery can reach a state, in the order in which it passes them.
func earlierStates(state string) []string {
	switch state {
	case "", "pending":
		return nil
	case "delivered", "filtered", "discarded":
		return []string{"pending", "dead", "poison"}
	}
	return []string{"pending"}
}

// follower does the searches of one request. It always looks for unsettled events before it looks for matches, so that an event
// which reaches the state between the two is not missed by both.
type follower struct {
	*visit
	channel string
	options client.SearchOptions

	reached uint64    // the log index up to which all searches have seen the events
	watch   watchList // for the next refresh
}

func (f *follower) page(state string, in run, limit int) (apitype.SearchResult, error) {
	o := f.options
	o.State, o.Limit = state, limit
	o.After, o.Before = in.bounds()

	page, err := f.api.Search(f.ctx, f.channel, o)
	f.reached = cmp.Or(f.reached, page.ToIndex)

	// A search ends only at the start of a log entry, which may have events before the run.
	page.Events = slices.DeleteFunc(page.Events, func(e apitype.FoundEvent) bool { return e.Position.Compare(in.first) < 0 })
	if page.Next.Compare(in.first) <= 0 {
		page.Next = apitype.Position{}
	}
	return page, err
}

// start lists the newest matches, and watches the unsettled events as far back as it gets in time.
func (f *follower) start(view *eventsView) (err error) {
	deadline := time.Now().Add(followTimeout)

	var unsettled []apitype.FoundEvent
	for _, state := range earlierStates(f.options.State) {
		for in := (run{}); ; {
			page, err := f.page(state, in, unsettledPageEvents)
			if err != nil {
				return err
			}
			unsettled = append(unsettled, page.Events...)
			if page.Next.IsZero() {
				break
			}

			if time.Now().After(deadline) || len(unsettled) >= maxUnsettledAtStart {
				reached := cmp.Or(parseTime(page.ReachedAt), time.Now())
				view.FollowsFrom = slices.MaxFunc([]time.Time{view.FollowsFrom, reached}, time.Time.Compare)
				break
			}
			in.end = page.Next
		}
	}

	view.SearchResult, err = f.page(f.options.State, run{}, 0)
	f.watch.add(unsettled, view.Events)
	return err
}

// refresh lists the matches among the new events and the watched ones.
func (f *follower) refresh(after uint64, watched watchList, view *eventsView) (err error) {
	if view.SearchResult, err = f.check(run{first: apitype.Position{Index: after + 1}}); err != nil {
		return err
	}

	// Take the runs in a random order, so that each gets its turn even if there is never time for all.
	deadline := time.Now().Add(followTimeout)
	for _, i := range rand.Perm(len(watched)) {
		if time.Now().After(deadline) || len(view.Events) >= followRows {
			f.watch = append(f.watch, watched[i])
			continue
		}

		page, err := f.check(watched[i])
		if err != nil {
			return err
		}
		view.Events = append(view.Events, page.Events...)
		view.LostTrack = view.LostTrack || !page.Next.IsZero()
	}

	view.Events = sortedEvents(view.Events)
	return nil
}

// check returns the matches in a run, and goes on watching its unsettled events. If the result has a Next, older matches are left out.
func (f *follower) check(in run) (apitype.SearchResult, error) {
	var unsettled []apitype.FoundEvent
	rest := run{first: in.first} // the part that was not searched for unsettled events
	for _, state := range earlierStates(f.options.State) {
		page, err := f.page(state, in, unsettledPageEvents)
		if err != nil {
			return page, err
		}
		unsettled = append(unsettled, page.Events...)
		rest.end = laterPosition(rest.end, page.Next)
	}

	matches, err := f.page(f.options.State, in, followRows)
	if err != nil {
		return matches, err
	}

	// Give up what even the search for matches could not reach, or the work would grow with a backlog.
	rest.first = laterPosition(rest.first, matches.Next)
	f.watch.add(slices.DeleteFunc(unsettled, func(e apitype.FoundEvent) bool { return rest.has(e.Position) }), matches.Events)
	if rest.has(rest.first) {
		f.watch.addRest(rest)
	}
	return matches, nil
}

func laterPosition(a, b apitype.Position) apitype.Position {
	return slices.MaxFunc([]apitype.Position{a, b}, apitype.Position.Compare)
}

// sortedEvents sorts events newest first, and removes those that were found twice.
func sortedEvents(events []apitype.FoundEvent) []apitype.FoundEvent {
	slices.SortFunc(events, func(a, b apitype.FoundEvent) int { return b.Position.Compare(a.Position) })
	return slices.CompactFunc(events, func(a, b apitype.FoundEvent) bool { return a.Position == b.Position })
}
