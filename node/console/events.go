package console

import (
	"cmp"
	"net/http"
	"slices"
	"strings"
	"time"

	"penstock/client"
	"penstock/client/apitype"
	"penstock/internal/browser"
	"penstock/internal/humanize"
)

func eventPage(channel string, p apitype.Position) string {
	return link("event", "channel", channel, "position", p.String())
}

type eventsView struct {
	apitype.SearchResult
	Channel  string
	Channels []string
	Denied   string // why the caller may not search
	Mistake  string // what is wrong with the search
	Reading  string // how the text was understood, if nothing was found
	Since    string // from the filters or the text
	Filters  []choice
	Percent  uint64 // of the log that has been searched
	Test     testEventForm

	Tail        bool
	FollowsFrom time.Time // if it is not zero, older events are not shown when they reach the state
	LostTrack   bool      // some events are no longer followed

	NoField *missingField // nil unless this page and all before it lack the field of the search
}

func (e *eventsView) noResultYet() bool { return len(e.Events) == 0 && !e.Next.IsZero() }

func (v *visit) events() error {
	// Move channel:NAME out of the text, or it would overrule every later choice of a channel.
	if parsed, _ := v.parseSearch(client.SearchOptions{}); parsed.Channel != "" { // search reports a mistake
		v.query.Set("channel", parsed.Channel)
		v.query.Set("q", parsed.WithoutChannel())
	}

	view := eventsView{Channel: v.Param("channel"), Tail: v.Param("tail") != ""}

	// A background refresh uses only the new rows, so it does not need the list of channels.
	if view.Channel == "" || v.r.Header.Get(refreshHeader) == "" {
		if err := v.chooseChannel(&view); err != nil {
			return err
		}
	}
	if view.Channel == "" {
		return v.show("events", "No events yet", view)
	}
	v.query.Set("channel", view.Channel)

	var err error
	view.Denied = v.Needs("consumer", view.Channel)
	if view.Denied == "" {
		view.Mistake, err = mistakeOf(v.search(&view))
	}
	if err != nil {
		return err
	}

	view.Filters = v.activeFilters()
	v.OwnSearch = view.Denied == ""
	return v.show("events", "Events in "+view.Channel, view)
}

// chooseChannel lists the channels, and picks one unless the address has. It leaves view.Channel empty if there are none.
func (v *visit) chooseChannel(view *eventsView) error {
	channels, err := v.api.Channels(v.ctx)
	if err != nil || (len(channels) == 0 && view.Channel == "") {
		return err
	}
	for _, c := range channels {
		view.Channels = append(view.Channels, c.Name)
	}

	if view.Channel == "" {
		if err := v.loadStatus(overviewTop); err != nil {
			return err
		}
		view.Channel = v.likelyChannel(view.Channels)
	}

	// Reject an unknown channel, because the page would put its name into a command for the user to copy.
	chosen := slices.Index(view.Channels, view.Channel)
	if chosen < 0 {
		return rejection(http.StatusNotFound, "There is no channel "+humanize.Quote(view.Channel, 64))
	}

	view.Test = v.testEventFormOf(channels[chosen])
	return nil
}

// activeFilters returns the filters that are set, each with a link that removes it.
func (v *visit) activeFilters() (active []choice) {
	for _, name := range []string{"state", "emitter", "type", "key", "id", "since", "until", "filter"} {
		if value := v.Param(name); value != "" {
			active = append(active, choice{Label: name + ": " + value, URL: v.With(name, "", "before", "")})
		}
	}
	return active
}

// deliverySummary describes all deliveries of an event in one line.
type deliverySummary struct {
	State  string // the state that most needs attention
	Where  string // the emitters at which the event has that state
	Detail string // the state at every emitter
}

func summarize(deliveries []apitype.DeliverySummary) deliverySummary {
	if len(deliveries) == 0 {
		return deliverySummary{State: "accepted"}
	}

	// An event that a replay has delivered is no longer shown as filtered or discarded, nor a parked one as pending.
	deliveries = slices.Clone(deliveries)
	for i, d := range deliveries {
		if d.Replayed {
			deliveries[i].State = "delivered"
		}
		if d.Parked {
			deliveries[i].State = "parked"
		}
	}

	byUrgency := []string{"filtered", "delivered", "resolved", "discarded", "pending", "parked", "poison", "dead", "lost"}
	worst := slices.MaxFunc(deliveries, func(a, b apitype.DeliverySummary) int {
		return slices.Index(byUrgency, a.State) - slices.Index(byUrgency, b.State)
	})

	var emitters, details []string
	for _, d := range deliveries {
		details = append(details, d.Emitter+": "+d.State)
		if d.State == worst.State {
			emitters = append(emitters, d.Emitter)
		}
	}

	summary := deliverySummary{State: worst.State, Where: emitters[0], Detail: strings.Join(details, "\n")}
	if len(emitters) > 1 {
		summary.Where = humanize.Count(len(emitters), "emitter")
	}
	return summary
}

// likelyChannel returns the first channel of the overview that the caller may read, or else the first by name.
func (v *visit) likelyChannel(all []string) string {
	var names []string
	for _, c := range v.Status.Channels {
		names = append(names, c.Name)
	}
	names = append(names, all...)
	return names[max(0, slices.IndexFunc(names, func(name string) bool { return v.Caller.Has("consumer", name) }))]
}

func (v *visit) search(view *eventsView) error {
	// A key or an id may really end with a space.
	parsed, err := v.parseSearch(client.SearchOptions{
		Type:    v.filter("type"),
		Key:     v.Param("key"),
		ID:      v.Param("id"),
		Filter:  v.filter("filter"),
		Since:   v.filter("since"),
		Until:   v.filter("until"),
		State:   v.filter("state"),
		Emitter: v.filter("emitter"),
	})
	if err != nil {
		return err
	}
	o := parsed.SearchOptions
	view.Since = o.Since

	// Another site could guess the content of events by timing the response.
	hasCriteria := o.Type+o.Key+o.ID+o.Filter+o.Word+o.Field+o.State != ""
	if hasCriteria && browser.Foreign(v.r) {
		return rejection(http.StatusBadRequest, "This search may have come from another site. Press Search to run it.")
	}

	if view.Tail {
		err = v.follow(o, view)
	} else {
		err = v.searchBackwards(parsed, view)
	}
	if err != nil {
		return err
	}

	if len(view.Events) == 0 && view.NoField == nil {
		view.Reading = readingOf(parsed)
	}
	if view.ToIndex > view.FromIndex && view.ReachedIndex >= view.FromIndex && view.ReachedIndex <= view.ToIndex {
		view.Percent = 100 * (view.ToIndex - view.ReachedIndex) / (view.ToIndex - view.FromIndex)
	}
	return nil
}

// searchBackwards finds the next page of older events.
func (v *visit) searchBackwards(parsed client.ParsedSearch, view *eventsView) (err error) {
	o := parsed.SearchOptions
	if o.Before, err = v.beforeParam(); err != nil {
		return err
	}
	if view.SearchResult, err = v.api.Search(v.ctx, view.Channel, o); err != nil {
		return err
	}

	var field apitype.FieldReport
	field.Add(&view.SearchResult)

	// One request covers only part of the log, so keep going until there is a result or the time is up.
	deadline := time.Now().Add(searchTimeout)
	for view.noResultYet() && time.Now().Before(deadline) {
		o.Before = view.Next
		earlier := view.SearchResult
		if view.SearchResult, err = v.api.Search(v.ctx, view.Channel, o); err != nil {
			return err
		}
		field.Add(&view.SearchResult)
		view.FilterFailures += earlier.FilterFailures
		view.NewestFilterFailure = cmp.Or(earlier.NewestFilterFailure, view.NewestFilterFailure)
	}

	if v.Param("before") == "" || v.Param(noFieldParam) != "" {
		view.NoField = v.missingFieldOf(parsed, field)
	}
	return nil
}
