package console

import (
	"cmp"
	"context"
	"crypto/sha256"
	"fmt"
	"net/http"
	"slices"
	"strconv"
	"strings"
	"time"

	"penstock/client/apitype"
	"penstock/internal/browser"
	"penstock/internal/humanize"
	"penstock/internal/moment"
)

const (
	maxGroups      = 50
	lettersPerPage = 7

	// dryRunTimeout limits how long a page waits for the numbers on its buttons.
	dryRunTimeout = time.Second
)

// selector reads the fields that selectorPairs writes.
func (v *visit) selector() apitype.Selector {
	return apitype.Selector{
		Channel:     v.Param("channel"),
		Emitter:     v.Param("emitter"),
		State:       v.Param("state"),
		Type:        v.Param("type"),
		Key:         v.Param("key"),
		Error:       v.Param("error"),
		Fingerprint: v.Param("fingerprint"),
		Since:       v.Param("since"),
		Until:       v.Param("until"),
	}
}

// typedSelector is selector for the filter that a person has filled in. A type or a key may really end in a space.
func (v *visit) typedSelector() (apitype.Selector, error) {
	s := v.selector()
	s.Channel, s.Emitter, s.Error = v.filter("channel"), v.filter("emitter"), v.filter("error")
	s.Since, s.Until = moment.Range(v.filter("since"), v.filter("until"), time.Now())

	if s.Key == "" {
		return s, nil
	}

	// Another site could guess the keys of events by timing the response.
	if browser.Foreign(v.r) {
		return s, rejection(http.StatusBadRequest, "This filter may have come from another site. Press Filter to use it.")
	}
	if denied := v.Needs("consumer", s.Channel); denied != "" {
		return s, rejection(http.StatusBadRequest, "You can’t filter by order key. "+denied)
	}
	return s, nil
}

func selectorPairs(s apitype.Selector) []string {
	return []string{
		"channel", s.Channel, "emitter", s.Emitter, "state", s.State, "type", s.Type, "key", s.Key,
		"error", s.Error, "fingerprint", s.Fingerprint, "since", s.Since, "until", s.Until,
	}
}

func dlqCommand(verb string, s apitype.Selector, more ...string) string {
	args := []string{"dlq", verb}
	if s.Channel != "" {
		args = append(args, strings.TrimSuffix(s.Channel+"/"+s.Emitter, "/"))
	}
	for pair := range slices.Chunk(selectorPairs(s), 2) {
		switch pair[0] {
		case "channel", "emitter":
		case "key":
			args = append(args, "--event-key", pair[1])
		default:
			args = append(args, "--"+pair[0], pair[1])
		}
	}
	return command(append(args, more...)...)
}

type lettersView struct {
	apitype.Groups
	Rows     []groupRow
	Filtered bool
	Mistake  string // what is wrong with the filter
	Chosen   *chosenGroup

	// KeepChosen makes a background refresh leave the selected group and its count as they are.
	KeepChosen bool
}

type groupRow struct {
	apitype.Group
	ID     string
	Chosen bool
}

// Label is the shortest name of the group's cause.
func (g groupRow) Label() string {
	if explainsFailure(g.Status) {
		return strconv.Itoa(g.Status)
	}
	return cmp.Or(g.Class, "other")
}

// Message is the destination's response, or else the reason, without the status that Label shows.
func (g groupRow) Message() string {
	return strings.TrimPrefix(cmp.Or(g.Response, g.Reason), g.Label()+" ")
}

// chosenGroup is the selected group with its actions. The group of the rarest causes has none, because it has no selector.
type chosenGroup struct {
	groupRow
	Sends                        uint64 // the events that a replay sends
	Letters                      apitype.DeadLetterPage
	Replay, Try, Discard, Export action
	Force                        *action // only for poison
}

// Denials returns the buttons that are disabled, one for each reason.
func (c chosenGroup) Denials() []action {
	all := []action{c.Replay, c.Try, c.Discard}
	all = slices.DeleteFunc(all, func(a action) bool { return a.Denied == "" })
	return slices.CompactFunc(all, func(a, b action) bool { return a.Denied == b.Denied })
}

// Others counts the events that a replay sends only because they share a batch with those of the group.
func (c chosenGroup) Others() uint64 { return c.Sends - min(c.Sends, c.Events) }

func (v *visit) deadLetters() error {
	view := lettersView{Filtered: v.selector() != apitype.Selector{}}
	selector, err := v.typedSelector()
	if err == nil {
		view.Groups, err = v.api.Groups(v.ctx, selector)
	}
	if view.Mistake, err = mistakeOf(err); err != nil {
		return err
	}
	if view.Mistake != "" {
		return v.show("dead-letters", "This filter can’t be used", view)
	}

	for _, g := range view.Groups.Groups {
		id := sha256.Sum256(fmt.Appendf(nil, "%q", []string{g.Channel, g.Emitter, g.State, g.Fingerprint}))
		view.Rows = append(view.Rows, groupRow{Group: g, ID: fmt.Sprintf("%.8x", id)})
	}

	v.Live.Every = slowRefresh

	// Default to the first group only if none was requested. Substituting it for a group that is gone could make a click
	// act on the wrong events.
	at := slices.IndexFunc(view.Rows, func(g groupRow) bool { return g.ID == v.Param("group") })
	if v.Param("group") == "" && len(view.Rows) > 0 {
		at = 0
	}
	if at >= 0 {
		view.Rows[at].Chosen = true
		v.Live.From = v.With("group", view.Rows[at].ID)
	}

	// A page that was opened without any group gets the first one that appears.
	view.KeepChosen = v.r.Header.Get(refreshHeader) != "" && v.Param("group") != ""
	if at >= 0 && !view.KeepChosen {
		view.Chosen = v.choose(view.Rows[at])
	}

	view.Rows = view.Rows[:min(len(view.Rows), maxGroups)]
	return v.show("dead-letters", view.title(), view)
}

// States counts the events by their state: "12 dead letters", "3 parked events".
func (view lettersView) States() (parts []string) {
	counts := map[string]uint64{}
	for _, g := range view.Groups.Groups {
		counts[g.State] += g.Events
	}
	for _, state := range [][2]string{{"dead", "dead letter"}, {"poison", "poison event"}, {"parked", "parked event"}, {"retrying", "retrying event"}} {
		if n := counts[state[0]]; n > 0 {
			parts = append(parts, humanize.Count(n, state[1]))
		}
	}
	return parts
}

func (view lettersView) title() string {
	states, causes := view.States(), humanize.Count(len(view.Groups.Groups), "cause")
	if slices.ContainsFunc(view.Groups.Groups, func(g apitype.Group) bool { return g.Selector == nil }) {
		causes = "at least " + causes
	}

	switch {
	case len(states) > 1:
		return humanize.Number(view.Events) + " failed events, " + causes
	case len(states) == 1:
		return states[0] + ", " + causes
	case view.Filtered:
		return "No dead letters match"
	}
	return "No dead letters"
}

// choose loads the newest dead letters of a group and builds its actions.
func (v *visit) choose(g groupRow) *chosenGroup {
	c := &chosenGroup{groupRow: g, Sends: g.Events}
	if g.Selector == nil {
		return c
	}
	s := *g.Selector

	letters, err := v.api.NewestDeadLetters(v.ctx, s, lettersPerPage, v.Param("after"))
	if v.loaded("The events of the selected group", err) {
		c.Letters = letters
	}

	// An action leads back to this group, even if it empties it, so that its buttons never come to stand for other events.
	back := v.returnAddress("group", g.ID, "after", "")
	state := v.stateOf(g.Channel)

	var events int
	c.Try, events = v.tryAction(state, g.Channel, g.Emitter, g.Example, back)
	c.Try.Label = "Test with one"
	if events > 1 {
		c.Try.Label += " batch (" + humanize.Count(events, "event") + ")"
	} else if events == unknownEvents {
		c.Try.Label += " event or batch"
	}

	if g.State != "retrying" {
		v.addReplays(c, state)
	}

	c.Discard = v.operatorAction(g.Channel, action{
		Label:   "Discard…",
		Class:   "dead",
		Confirm: "Discard " + humanize.Count(g.Events, "event"),
		Reason:  true,
		URL:     groupLink(s, "discard", g.Events, "back", back),
		Help:    "These events will never be delivered to " + g.Emitter + ". This cannot be undone.",
		Command: dlqCommand("discard", s, "--reason", "TEXT"),
	})
	if slices.ContainsFunc(c.Letters.DeadLetters, func(d apitype.DeadLetter) bool { return d.Events > 1 }) {
		c.Discard.Help = "Each batch is discarded whole, including its good events. " + c.Discard.Help
	}
	if g.State == "parked" || g.State == "retrying" {
		c.Discard.Help += " Once they are gone, the later events of their keys are sent. To discard those too, pause the emitter, " +
			"and use penstock emitter purge with --event-key."
	}

	c.Export = v.operatorAction(g.Channel, action{
		Label:     "Export",
		URL:       groupLink(s, "export", g.Events, "back", back),
		Command:   dlqCommand("export", s),
		Downloads: true,
	})
	c.Export.deny(v.Needs("consumer", g.Channel))
	return c
}

// addReplays adds the buttons that replay the whole group.
func (v *visit) addReplays(c *chosenGroup, state channelState) {
	s := *c.Selector
	c.Replay = state.jobAction(c.Emitter, v.operatorAction(c.Channel, action{Command: replayCommand(replayRequest(s))}))

	if c.Replay.Denied == "" {
		preview := v.previewReplay(replayRequest(s), c.Events)
		c.Sends = preview.Selected
		if c.State == "poison" {
			c.Force = new(v.forceAction(s, c.Events))
		}

		// A replay that sends nothing may still close the poison that it skips as filtered.
		if preview.Selected+preview.Skipped == 0 {
			c.Replay.deny(sentences("None of these events can be sent as they are", sentences(preview.Warnings...)))
		}
	}

	c.Replay.Label = "Replay " + humanize.Number(c.Sends)
	c.Replay.URL = groupLink(s, "replay", max(c.Sends, 1))
}

// groupLink returns the address of an action on a group, with the count that its button names. more are further parameters.
func groupLink(s apitype.Selector, name string, count uint64, more ...string) string {
	return link(name, slices.Concat(selectorPairs(s), []string{"count", fmt.Sprint(count)}, more)...)
}

// forceAction returns the button that replays a group of poison including the events that are still invalid.
func (v *visit) forceAction(s apitype.Selector, events uint64) action {
	request := replayRequest(s)
	request.Force = true
	sends := v.previewReplay(request, events).Selected

	return action{
		Label:   "Force…",
		Confirm: "Send " + humanize.Count(sends, "event"),
		URL:     groupLink(s, "replay", max(sends, 1), "force", "1"),
		Help:    "Also sends the events that are still invalid, which the destination may not expect.",
		Command: replayCommand(request),
	}
}

// dryRunContext returns the context for a dry run. Those of one page share their time.
func (v *visit) dryRunContext() (context.Context, context.CancelFunc) {
	if v.dryRunsEnd.IsZero() {
		v.dryRunsEnd = time.Now().Add(dryRunTimeout)
	}
	return context.WithDeadline(v.ctx, v.dryRunsEnd)
}

// previewReplay returns the dry run of a group's replay. If that fails, it assumes the group's own number of events, which is safe
// because the API rejects a replay that would send more than its button says.
func (v *visit) previewReplay(request apitype.JobRequest, events uint64) apitype.JobPreview {
	ctx, cancel := v.dryRunContext()
	defer cancel()

	preview, err := v.api.PreviewJob(ctx, request)
	if err != nil || !preview.Complete {
		return apitype.JobPreview{Selected: events}
	}
	return preview
}

func replayRequest(s apitype.Selector) apitype.JobRequest {
	return apitype.JobRequest{Kind: apitype.JobDeadLetters, Selector: s}
}

func replayCommand(r apitype.JobRequest) string {
	if r.Force {
		return dlqCommand("replay", r.Selector, "--rate", r.Rate, "--force", "--wait")
	}
	return dlqCommand("replay", r.Selector, "--rate", r.Rate, "--wait")
}

// unknownEvents stands for the size of a batch whose dry run has failed.
const unknownEvents = -1

// tryAction returns a button, without its label, that replays one dead letter and then leads to the page in back. It also returns
// the number of events that the button sends, or 0 if it is disabled.
func (v *visit) tryAction(state channelState, channel, emitter, id, back string) (a action, events int) {
	a = v.operatorAction(channel, action{
		URL:     link("try", "channel", channel, "id", id, "back", back),
		Command: command("dlq", "replay", "--id", id),
	})
	a.deny(state.whyNoReplay(), whyStopped(state.row(emitter)))
	if a.Denied != "" {
		return a, 0
	}

	ctx, cancel := v.dryRunContext()
	defer cancel()

	out, err := v.api.Replay(ctx, apitype.ActionRequest{IDs: []string{id}, DryRun: true})
	if err != nil {
		return a, unknownEvents
	}

	switch result := out.Results[0]; result.Status {
	case "forbidden":
		a.deny(sentences(result.Detail), "It can’t be replayed.")
	case "in_progress":
		a = state.jobAction(emitter, a)
		a.deny("Another replay is sending it.")
	default:
		events = max(result.Events, 1)
	}
	return a, events
}
