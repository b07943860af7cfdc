package console

import (
	"cmp"
	"context"
	"slices"
	"strings"
	"time"

	"penstock/client"
	"penstock/client/apitype"
	"penstock/internal/browser"
	"penstock/internal/humanize"
)

const (
	// quickSearchTimeout is how long a search may take before the console shows a page that says it is still searching.
	quickSearchTimeout = 200 * time.Millisecond

	// maxFindRows is the maximum number of results for the search box.
	maxFindRows = 20
)

// find serves the search box. It takes an id, a webhook-id or a position. If no event has that id, it searches the channels that
// the caller may consume.
//
// Each of the two searches has a cursor: the parameter until for ids, and before for the data. A link with a cursor continues only
// the searches whose cursors it has.
func (v *visit) find() error {
	text := strings.TrimSpace(v.Param("q"))
	parsed, mistake := v.parseSearch(client.SearchOptions{})
	if text == "" || parsed.Channel != "" {
		redirect(v.w, link("events", "q", text))
		return nil
	}

	// This page has its own search box, which keeps the text.
	v.OwnSearch = true

	// Ask for confirmation of a cross-site request, because the other site could guess ids by timing the response, and
	// could make the node scan its log.
	if browser.Foreign(v.r) {
		return v.show("find", "This search may have come from another site", findView{Text: text})
	}

	ctx := v.ctx
	if v.Param("all") == "" {
		var cancel func()
		ctx, cancel = context.WithTimeout(ctx, quickSearchTimeout)
		defer cancel()
	}

	view := findView{Text: text, Channel: v.Param("channel"), Since: parsed.Since, Continued: v.Param("until")+v.Param("before") != ""}

	// Even a text that is no valid search may be an id.
	err := v.findID(ctx, idIn(text, parsed), &view)
	if err == nil && len(view.Events) == 0 {
		err = mistake
	}
	if err == nil && len(view.Events) == 0 {
		err = v.findInData(ctx, parsed, &view)
	}

	// If the quick search has timed out, show an interim page while the browser repeats it without that timeout.
	if ctx.Err() != nil && v.ctx.Err() == nil {
		v.w.Header().Set("Refresh", "0; url="+v.With("all", "1"))
		return v.show("find", "Searching the log…", findView{Text: text})
	}

	if view.Mistake, err = mistakeOf(err); err != nil {
		return err
	}
	if len(view.Events) == 1 && !view.Incomplete {
		redirect(v.w, eventPage(view.Events[0].Channel, view.Events[0].Position))
		return nil
	}

	if !view.Continued || v.Param(noFieldParam) != "" {
		view.NoField = v.missingFieldOf(parsed, view.Progress.Field)
	}
	if len(view.Channels) > 0 && len(view.Found) == 0 && view.NoField == nil && view.Mistake == "" {
		view.Reading = readingOf(parsed)
	}

	view.Events, view.Channels = firstRows(view.Events), firstRows(view.Channels)
	return v.show("find", view.title(), view)
}

// idIn returns the id that a search text may stand for.
func idIn(text string, parsed client.ParsedSearch) string {
	switch parsed.SearchOptions {
	case client.SearchOptions{ID: parsed.ID}, client.SearchOptions{Word: parsed.Word}:
		return cmp.Or(parsed.ID, parsed.Word, text)
	}
	return text
}

// findID looks for the events with an id, which requires only the viewer role.
func (v *visit) findID(ctx context.Context, id string, view *findView) (err error) {
	if view.Continued && v.Param("until") == "" {
		return nil
	}

	view.Explained, err = v.api.Explain(ctx, id, client.ExplainOptions{Channel: view.Channel, Until: v.Param("until")})
	if p, ok := client.AsProblem(err); ok && client.NotFound(err) {
		view.IDsBackTo, view.NoID = p.SearchedBackTo, p.Detail
		return nil
	}
	return err
}

// findInData searches the channels that the caller may consume, until it has a page of results or searchTimeout has passed.
func (v *visit) findInData(ctx context.Context, parsed client.ParsedSearch, view *findView) error {
	channels, err := v.api.Channels(v.ctx)
	if err != nil {
		return err
	}
	for _, c := range channels {
		if v.Caller.Has("consumer", c.Name) && (view.Channel == "" || c.Name == view.Channel) {
			view.Channels = append(view.Channels, c.Name)
		}
	}
	if len(view.Channels) == 0 || (view.Continued && v.Param("before") == "") {
		return nil
	}

	// This search compares the ids too, so only a webhook-id is left for the other one.
	if !mayBeWebhookID(parsed.Word) {
		view.IDsBackTo = ""
	}

	// Look for one more event than the page shows, so that Continue is offered only if there may be more.
	o := parsed.SearchOptions
	o.Limit = maxFindRows + 1
	if o.Before, err = v.beforeParam(); err != nil {
		return err
	}

	deadline := time.Now().Add(searchTimeout)
	for step, err := range v.api.SearchAll(ctx, view.Channels, o) {
		if err != nil {
			return err
		}
		view.Progress = step.Progress

		switch {
		case step.Event != nil && len(view.Found) == maxFindRows:
			last := view.Found[maxFindRows-1].Event
			view.stopAt(last.Position, parseTime(last.AcceptedAt))
			return nil
		case step.Event != nil:
			view.Found = append(view.Found, step)
		case step.Progress.Percent < 100 && time.Now().After(deadline):
			view.stopAt(step.Progress.Next, step.Progress.ReachedAt)
			return nil
		}
	}

	view.DataSearched = true
	return nil
}

// mayBeWebhookID reports whether a word is long enough to be a webhook-id, which only the search by id can find.
func mayBeWebhookID(word string) bool { return len(word) >= 32 }

type findView struct {
	apitype.Explained // the events with the text as their id
	Text              string
	Channel           string // the only one that was searched, or ""; the cursors then say nothing about the others
	Since             string // as in the text
	Continued         bool   // this is not the first page

	Mistake string // what is wrong with the text
	Reading string // how the text was understood, if nothing was found

	NoID      string // the API's message if it did not find the id
	IDsBackTo string // the time at which the search for the id has stopped, if it has

	Channels     []string // whose data the caller may search
	Found        []client.SearchStep
	Progress     client.SearchProgress
	NoField      *missingField // as in eventsView
	DataSearched bool          // the search of the data has reached the end
	DataStopped  bool          // it has stopped before the end
	DataBackTo   time.Time
	Before       string // the position at which it continues
}

// stopAt records where the search of the data has stopped. next is zero if some channels were not reached at all.
func (f *findView) stopAt(next apitype.Position, reached time.Time) {
	f.DataStopped = true
	if next.IsZero() {
		// There is no place to continue from, and the cursor of the other search alone would skip the data.
		f.IDsBackTo = ""
		return
	}
	f.Before, f.DataBackTo = next.String(), reached
}

// Unfinished reports whether older events remain to be searched.
func (f findView) Unfinished() bool { return f.Mistake == "" && (f.DataStopped || f.IDsBackTo != "") }

// BackTo returns the time that both searches have reached, or zero if it is unknown.
func (f findView) BackTo() time.Time {
	return slices.MaxFunc([]time.Time{parseTime(f.IDsBackTo), f.DataBackTo}, time.Time.Compare)
}

func (f findView) title() string {
	noun := "event"
	if f.Continued {
		noun = "more event"
	}

	switch {
	case f.Mistake != "":
		return "The search could not be run"
	case len(f.Events) > 0:
		return humanize.Count(len(f.Events), "event") + " with this id"
	case len(f.Found) > 0 && !f.DataSearched:
		return "Found " + humanize.Count(len(f.Found), noun) + " so far"
	case len(f.Found) > 0:
		return "Found " + humanize.Count(len(f.Found), noun)
	case f.Unfinished():
		return "No event was found so far"
	case f.NoField != nil:
		return "No event has this field"
	case f.Continued:
		return "No older event was found"
	}
	return "No event was found"
}
