package console

import (
	"cmp"
	"context"
	"fmt"
	"net/http"
	"slices"
	"strconv"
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

// quickSearchTimeout is how long a search may take before the console shows a page that says it is still searching.
const quickSearchTimeout = 200 * time.Millisecond

const (
	// searchTimeout limits a search of the events' data. The page then offers to continue.
	searchTimeout = 3 * time.Second

	// maxFindRows is the maximum number of results for the search box.
	maxFindRows = 20
)

// find serves the search box. It takes an id, a webhook-id or a position, or terms such as type:order.paid. If no event
// has the id, it searches the data of the channels that the caller may consume.
func (v *visit) find() error {
	text := strings.TrimSpace(v.Param("q"))
	if pairs, ok := searchTerms(text); ok {
		redirect(v.w, link("events", pairs...))
		return nil
	}

	// Ask for confirmation of a cross-site request, because the other site could guess ids by timing the response, and
	// could make the node scan its log.
	if browser.Foreign(v.r) {
		return v.show("find", "This search may have come from another site", findView{Text: text, Confirm: v.With()})
	}

	ctx := v.ctx
	if v.Param("all") == "" {
		var cancel func()
		ctx, cancel = context.WithTimeout(ctx, quickSearchTimeout)
		defer cancel()
	}

	view := findView{Text: text, Channel: v.Param("channel")}
	err := v.findID(ctx, &view)
	if err == nil && len(view.Events) == 0 {
		err = v.findInData(ctx, &view)
	}

	// If the quick search has timed out, show an interim page while the browser repeats it without that timeout.
	if ctx.Err() != nil && v.ctx.Err() == nil {
		v.w.Header().Set("Refresh", "0; url="+v.With("all", "1"))
		return v.show("find", "Searching the log…", findView{Text: text})
	}

	if p, ok := client.AsProblem(err); ok && p.Status == http.StatusBadRequest {
		view.Mistake = p.Detail
	} else if err != nil {
		return err
	}

	if len(view.Events) == 1 && !view.Incomplete {
		redirect(v.w, eventPage(view.Events[0].Channel, view.Events[0].Position))
		return nil
	}

	if v.Param("until") == "" || v.Param(noFieldParam) != "" {
		view.NoField = v.missingFieldOf(text, view.Progress.Field)
	}

	view.Events, view.Channels = firstRows(view.Events), firstRows(view.Channels)
	return v.show("find", view.title(), view)
}

// findID looks for events whose id is the search text, which requires only the viewer role.
func (v *visit) findID(ctx context.Context, view *findView) (err error) {
	view.Explained, err = v.api.Explain(ctx, view.Text, client.ExplainOptions{Channel: view.Channel, Until: v.Param("until")})
	if p, ok := client.AsProblem(err); ok && client.NotFound(err) {
		view.SearchedBackTo, view.NoID = p.SearchedBackTo, p.Detail
		return nil
	}
	return err
}

// findInData searches the channels that the caller may consume, until it has a page of results or searchTimeout has passed.
func (v *visit) findInData(ctx context.Context, view *findView) (err error) {
	if view.Channels, err = v.readableChannels(); err != nil {
		return err
	}
	if view.Channel != "" {
		view.Channels = slices.DeleteFunc(view.Channels, func(name string) bool { return name != view.Channel })
	}
	if len(view.Channels) == 0 {
		return nil
	}

	o := client.SearchOptions{Until: v.Param("until"), Limit: maxFindRows}
	o.SetTerm(view.Text)

	deadline := time.Now().Add(searchTimeout)
	for step, err := range v.api.SearchAll(ctx, view.Channels, o) {
		if err != nil {
			return err
		}
		view.Progress = step.Progress
		if step.Event != nil {
			view.Found = append(view.Found, step)
		}

		outOfTime := step.Event == nil && step.Progress.Percent < 100 && time.Now().After(deadline)
		if len(view.Found) == maxFindRows || outOfTime {
			view.recordStop(step)
			return nil
		}
	}

	view.DataSearched = true
	if o.Word == "" || !mayBeWebhookID(o.Word) {
		// The search of the data has compared the ids too, so nothing is left to search.
		view.SearchedBackTo = ""
	}
	return nil
}

// mayBeWebhookID reports whether a word is long enough to be a webhook-id, which only the search by id can find.
func mayBeWebhookID(word string) bool { return len(word) >= 32 }

type findView struct {
	apitype.Explained // the events with the text as their id
	Text              string
	Confirm           string // the address that runs a search which has not run yet
	Mistake           string // what is wrong with the text
	NoID              string // the API's message if it did not find the id

	Channels     []string // whose data the caller may search
	Found        []client.SearchStep
	Progress     client.SearchProgress
	DataSearched bool          // whether the search of the data reached the end
	NoField      *missingField // as in eventsView

	SearchedBackTo string // the time at which the search has stopped, if it has
	Channel        string // the only one that was searched, or ""; SearchedBackTo then says nothing about the others
}

// recordStop records where the search of the data has stopped. The next search begins at the later of that time and the time
// that the search by id has reached. It starts over if some channels were not reached at all.
func (f *findView) recordStop(last client.SearchStep) {
	reached := last.Progress.ReachedAt
	if last.Event != nil {
		reached = parseTime(last.Event.AcceptedAt)
	}
	if reached.IsZero() {
		reached = time.Now()
	}

	if !mayBeWebhookID(f.Text) || reached.After(parseTime(f.SearchedBackTo)) {
		f.SearchedBackTo = apitype.Timestamp(reached.UnixNano())
	}
}

// CanContinue reports whether the search can continue from the time of its last result. It cannot if the results fill the
// page and all have the same time, because it would find them again. A channel's event list has no such limit, since it
// pages by position.
func (f findView) CanContinue() bool {
	return len(f.Found) < maxFindRows || f.Found[0].Event.AcceptedAt != f.Found[maxFindRows-1].Event.AcceptedAt
}

func (f *findView) title() string {
	switch {
	case len(f.Events) > 0:
		return humanize.Count(len(f.Events), "event") + " with this id"
	case len(f.Found) > 0 && !f.DataSearched:
		return "Found " + humanize.Count(len(f.Found), "event") + " so far"
	case len(f.Found) > 0:
		return "Found " + humanize.Count(len(f.Found), "event")
	case f.SearchedBackTo != "":
		return "No event was found so far"
	case f.NoField != nil:
		return "No event has this field"
	}
	return "No event was found"
}

// searchTerms splits terms such as type:order.paid into names and values. It reports false if any word is not such a term.
func searchTerms(text string) (pairs []string, ok bool) {
	for word := range strings.FieldsSeq(text) {
		name, value, named := strings.Cut(word, ":")
		if !named || !slices.Contains([]string{"channel", "type", "key", "id", "state", "emitter", "since", "until"}, name) {
			return nil, false
		}
		pairs = append(pairs, name, value)
	}
	return pairs, true
}

func (v *visit) channelNames() (names []string, err error) {
	channels, err := v.api.Channels(v.ctx)
	for _, c := range channels {
		names = append(names, c.Name)
	}
	return names, err
}

func (v *visit) readableChannels() ([]string, error) {
	names, err := v.channelNames()
	return slices.DeleteFunc(names, func(name string) bool { return !v.Caller.Has("consumer", name) }), err
}

type eventsView struct {
	apitype.SearchResult
	Channel  string
	Channels []string
	Denied   string // why the caller may not search
	Mistake  string // what is wrong with the search
	Filters  []choice
	Tail     bool
	Percent  uint64 // of the log that has been searched

	NoField *missingField // nil unless this page and all before it lack the field of the search
}

// missingField is the field of a search that no event has.
type missingField struct {
	Path    string
	Events  uint64   // that were searched
	Similar []choice // the same search with other fields
}

// noFieldParam is in the link that continues a search whose field no event has had so far. Without it, a later page can't know.
const noFieldParam = "no_field"

// Flag is the value of noFieldParam. m may be nil.
func (m *missingField) Flag() string {
	if m == nil {
		return ""
	}
	return "1"
}

// missingFieldOf returns nil unless the report says that no event has the field of the search text.
func (v *visit) missingFieldOf(text string, report apitype.FieldReport) *missingField {
	if !report.Missing() {
		return nil
	}

	var o client.SearchOptions
	o.SetTerm(text)
	path, value, _ := strings.Cut(o.Field, "=")

	missing := &missingField{Path: cmp.Or(path, report.Name), Events: uint64(report.Compared)}
	for _, name := range report.Similar {
		term := name + "=" + value
		if path == "" {
			term = "has(data." + name + ")"
		}
		again := link(v.name, "q", term, "channel", v.Param("channel"))
		missing.Similar = append(missing.Similar, choice{Label: name, URL: again})
	}
	return missing
}

func (e *eventsView) noResultYet() bool { return len(e.Events) == 0 && !e.Next.IsZero() }

func (v *visit) events() (err error) {
	// Terms such as type:order.paid set filters, as they do in the search box of the other pages.
	if pairs, ok := searchTerms(v.Param("q")); ok {
		v.query.Del("q")
		for pair := range slices.Chunk(pairs, 2) {
			v.query.Set(pair[0], pair[1])
		}
	}

	view := eventsView{Channel: v.Param("channel"), Tail: v.Param("tail") != ""}

	// A background refresh uses only the new rows, so it does not need the list of channels.
	if view.Channel == "" || v.r.Header.Get(refreshHeader) == "" {
		if view.Channels, err = v.channelNames(); err != nil {
			return err
		}
	}

	if view.Channel == "" && len(view.Channels) == 0 {
		return v.show("events", "No events yet", view)
	}
	if view.Channel == "" {
		if err = v.loadStatus(overviewTop); err != nil {
			return err
		}
		view.Channel = v.likelyChannel(view.Channels)
	}

	// Reject an unknown channel, because the page would put its name into a command for the user to copy.
	if v.r.Header.Get(refreshHeader) == "" && !slices.Contains(view.Channels, view.Channel) {
		return rejection(http.StatusNotFound, "There is no channel "+humanize.Quote(view.Channel, 64))
	}
	v.query.Set("channel", view.Channel)

	view.Denied = v.Needs("consumer", view.Channel)
	if view.Denied == "" {
		err = v.search(&view)
	}
	if p, ok := client.AsProblem(err); ok && p.Status == http.StatusBadRequest {
		view.Mistake = p.Detail
	} else if err != nil {
		return err
	}

	view.Filters = v.activeFilters()
	v.OwnSearch = view.Denied == ""
	return v.show("events", "Events in "+view.Channel, view)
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

func (v *visit) search(view *eventsView) (err error) {
	o := client.SearchOptions{
		Type:    v.Param("type"),
		Key:     v.Param("key"),
		ID:      v.Param("id"),
		Filter:  v.Param("filter"),
		Since:   v.Param("since"),
		Until:   v.Param("until"),
		State:   v.Param("state"),
		Emitter: v.Param("emitter"),
	}
	o.SetTerm(strings.TrimSpace(v.Param("q")))

	// Another site could guess the content of events by timing the response.
	hasCriteria := o.Type+o.Key+o.ID+o.Filter+o.Word+o.Field+o.State != ""
	if hasCriteria && browser.Foreign(v.r) {
		return rejection(http.StatusBadRequest, "This search may have come from another site. Press Search to run it.")
	}

	if o.Before, err = apitype.ParsePosition(cmp.Or(v.Param("before"), "0")); err != nil {
		return rejection(http.StatusBadRequest, err.Error())
	}
	if o.After, err = strconv.ParseUint(cmp.Or(v.Param("after"), "0"), 10, 64); err != nil {
		return rejection(http.StatusBadRequest, "after: must be a log index")
	}

	if view.SearchResult, err = v.api.Search(v.ctx, view.Channel, o); err != nil {
		return err
	}

	var field apitype.FieldReport
	field.Add(&view.SearchResult)

	// One request covers only part of the log, so keep going until there is a result or the time is up.
	mayContinue := o.Word+o.Field+o.State != "" && !view.Tail
	deadline := time.Now().Add(searchTimeout)
	for mayContinue && view.noResultYet() && time.Now().Before(deadline) {
		o.Before = view.Next
		earlier := view.SearchResult
		if view.SearchResult, err = v.api.Search(v.ctx, view.Channel, o); err != nil {
			return err
		}
		field.Add(&view.SearchResult)
		view.FilterFailures += earlier.FilterFailures
		view.NewestFilterFailure = cmp.Or(earlier.NewestFilterFailure, view.NewestFilterFailure)
	}

	isFirstPage := v.Param("before") == "" && o.After == 0
	if isFirstPage || v.Param(noFieldParam) != "" {
		view.NoField = v.missingFieldOf(strings.TrimSpace(v.Param("q")), field)
	}

	if view.ToIndex > view.FromIndex && view.ReachedIndex >= view.FromIndex && view.ReachedIndex <= view.ToIndex {
		view.Percent = 100 * (view.ToIndex - view.ReachedIndex) / (view.ToIndex - view.FromIndex)
	}
	if view.Tail {
		v.Live = live{fastRefresh, v.With("after", fmt.Sprint(max(view.ToIndex, o.After)), "before", "")}
	}
	return nil
}

// testSource is the source attribute of an event from the console.
const testSource = "penstock/console"

func (v *visit) send() error {
	channel := v.Param("channel")
	kind := v.field("type")
	key := v.field("key")
	data := v.field("data")

	header := http.Header{"Penstock-Source": {testSource}}
	for name, value := range map[string]string{"Penstock-Type": kind, "Penstock-Key": key} {
		if value != "" {
			header.Set(name, percentEncoded(value))
		}
	}

	result, err := v.api.Send(v.ctx, channel, []byte(data), "application/json", client.SendOptions{Detail: true, Header: header})
	if err != nil {
		return err
	}

	page := link("events", "channel", channel)
	n := notice{Title: "Accepted " + humanize.Count(result.Accepted, "event"), Command: sendCommand(channel, kind, key)}
	if result.Duplicates+result.Poisoned > 0 {
		n.Tone, n.Text = "warn", fmt.Sprintf("Duplicates: %d. Invalid, and kept as poison: %d.", result.Duplicates, result.Poisoned)
	}
	if len(result.Events) == 1 && result.Duplicates == 0 {
		page = eventPage(channel, result.Events[0].Position)
	}
	return v.done(page, n)
}

func sendCommand(channel, kind, key string) string {
	return command("send", channel, "--event-source", testSource, "--event-type", kind, "--event-key", key, "event.json")
}
