package console

import (
	"cmp"
	"context"
	"crypto/sha256"
	"fmt"
	"io"
	"slices"
	"strconv"
	"strings"
	"time"

	"penstock/client"
	"penstock/client/apitype"
	"penstock/internal/humanize"
)

const (
	maxGroups      = 50
	lettersPerPage = 7

	// discardTimeout limits how long a single click keeps discarding.
	discardTimeout = 20 * time.Second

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
	Chosen   *chosenGroup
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

// Others counts the events that a replay sends only because they share a batch with those of the group.
func (c chosenGroup) Others() uint64 { return c.Sends - min(c.Sends, c.Events) }

func (v *visit) deadLetters() error {
	groups, err := v.api.Groups(v.ctx, v.selector())
	if err != nil {
		return err
	}

	view := lettersView{Groups: groups, Filtered: v.selector() != apitype.Selector{}}
	for _, g := range groups.Groups {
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

	// A background refresh leaves the selected group and its count unchanged.
	if at >= 0 && v.r.Header.Get(refreshHeader) == "" {
		if view.Chosen, err = v.choose(view.Rows[at]); err != nil {
			return err
		}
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
func (v *visit) choose(g groupRow) (*chosenGroup, error) {
	c := &chosenGroup{groupRow: g, Sends: g.Events}
	if g.Selector == nil {
		return c, nil
	}
	s := *g.Selector

	var err error
	if c.Letters, err = v.api.NewestDeadLetters(v.ctx, s, lettersPerPage, v.Param("after")); err != nil {
		return nil, err
	}

	denied := v.Needs("operator", g.Channel)

	c.Try = v.tryAction("Test with one", g.Channel, g.Example, v.returnAddress("group", g.ID))
	if n, known := v.batchSize(c.Try, g.Example); n > 1 {
		c.Try.Label += " batch (" + humanize.Count(n, "event") + ")"
	} else if !known {
		c.Try.Label += " event or batch"
	}

	if g.State != "retrying" && denied == "" {
		c.Sends = v.replaySize(replayRequest(s), g.Events)
	}

	// A replay that sends nothing may still close poison as filtered.
	c.Replay = action{Label: "Replay " + humanize.Number(c.Sends), URL: groupLink(s, "replay", max(c.Sends, 1)), Denied: denied, Command: replayCommand(replayRequest(s))}
	if g.State == "poison" && denied == "" {
		c.Force = new(v.forceAction(s, g.Events))
	}

	c.Discard = action{
		Label:   "Discard…",
		Class:   "dead",
		Confirm: "Discard " + humanize.Count(g.Events, "event"),
		Reason:  true,
		URL:     groupLink(s, "discard", g.Events),
		Denied:  denied,
		Help:    "These events will never be delivered to " + g.Emitter + ". This cannot be undone.",
		Command: dlqCommand("discard", s, "--reason", "TEXT"),
	}
	c.Export = action{
		Label:   "Export",
		URL:     groupLink(s, "export", g.Events),
		Denied:  cmp.Or(denied, v.Needs("consumer", g.Channel)),
		Command: dlqCommand("export", s),
	}

	if slices.ContainsFunc(c.Letters.DeadLetters, func(d apitype.DeadLetter) bool { return d.Events > 1 }) {
		c.Discard.Help = "Each batch is discarded whole, including its good events. " + c.Discard.Help
	}
	if g.State == "parked" || g.State == "retrying" {
		c.Discard.Help += " Once they are gone, the later events of their keys are sent. To discard those too, pause the emitter, " +
			"and use penstock emitter purge with --event-key."
	}
	return c, nil
}

// groupLink returns the address of an action on a group, with the count that its button names. more are further parameters.
func groupLink(s apitype.Selector, name string, count uint64, more ...string) string {
	return link(name, slices.Concat(selectorPairs(s), []string{"count", fmt.Sprint(count)}, more)...)
}

// forceAction returns the button that replays a group of poison including the events that are still invalid.
func (v *visit) forceAction(s apitype.Selector, events uint64) action {
	request := replayRequest(s)
	request.Force = true
	sends := v.replaySize(request, events)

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

// replaySize returns the number of events that a replay of a group would send. If the dry run fails, that is the group's own
// number, which is safe because the API rejects a replay that would send more than its button says.
func (v *visit) replaySize(request apitype.JobRequest, events uint64) uint64 {
	ctx, cancel := v.dryRunContext()
	defer cancel()

	preview, err := v.api.PreviewJob(ctx, request)
	if err != nil || !preview.Complete {
		return events
	}
	return preview.Selected
}

// batchSize returns the number of events that the button for one dead letter sends. known is false if the dry run has failed.
func (v *visit) batchSize(button action, id string) (events int, known bool) {
	if button.Denied != "" {
		return 0, true
	}

	ctx, cancel := v.dryRunContext()
	defer cancel()

	out, err := v.api.Replay(ctx, apitype.ActionRequest{IDs: []string{id}, DryRun: true})
	if err != nil {
		return 0, false
	}
	return max(out.Results[0].Events, 1), true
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

// tryAction returns a button that replays one dead letter and then redirects to the page in back.
func (v *visit) tryAction(label, channel, id, back string) action {
	return action{
		Label:   label,
		URL:     link("try", "id", id, "back", back),
		Denied:  v.Needs("operator", channel),
		Command: command("dlq", "replay", "--id", id),
	}
}

func (v *visit) tryOne() error {
	id := v.Param("id")
	out, err := v.api.Replay(v.ctx, apitype.ActionRequest{IDs: []string{id}, Reason: v.field("reason")})
	if err != nil {
		return err
	}

	result := out.Results[0]
	n := notice{
		Text:    strings.Join(out.Warnings, " "),
		Quoted:  result.Detail,
		Command: command("dlq", "replay", "--id", id),
	}

	subject := "The event"
	if result.Events > 1 {
		subject = "The batch of " + humanize.Count(result.Events, "event")
	}

	switch result.Status {
	case "delivered":
		n.Title = subject + " was replayed, and the destination accepted it"
	case "failed":
		n.Title, n.Tone = subject+" was replayed, but it failed again", "dead"
	case "not_sent":
		n.Title, n.Tone = subject+" was not sent", "warn"
	default:
		n.Title, n.Tone = "The result of the replay: "+strings.ReplaceAll(result.Status, "_", " "), "warn"
	}
	return v.done("dead-letters", n)
}

// confirmed returns the selector of an action on a group, and the count that its button has named. The API rejects the
// action if it selects more.
func (v *visit) confirmed() (apitype.Selector, uint64, error) {
	s := v.selector()
	count, err := strconv.ParseUint(v.Param("count"), 10, 64)
	if err != nil || count == 0 || s.Until == "" || s.Fingerprint == "" {
		return s, 0, errNoSuchAction
	}
	return s, count, nil
}

func (v *visit) replay() error {
	s, count, err := v.confirmed()
	if err != nil {
		return err
	}

	request := replayRequest(s)
	request.AtMost = count
	request.Force = v.Param("force") != ""
	request.Reason = v.field("reason")
	if rate := v.field("rate"); rate != "" {
		request.Rate = rate + "/s"
	}

	job, err := v.api.StartJob(v.ctx, request)
	if err != nil {
		return err
	}
	return v.done(link("job", "id", job.ID), notice{
		Title:   "The replay has started",
		Tone:    "pending",
		Text:    humanize.Sentence(strings.Join(job.Warnings, ". ")),
		Command: replayCommand(request),
	})
}

func (v *visit) discard() error {
	s, count, err := v.confirmed()
	if err != nil {
		return err
	}

	var total uint64
	var last apitype.Discarded
	deadline := time.Now().Add(discardTimeout)
	for {
		last, err = v.api.DiscardSelected(v.ctx, apitype.DiscardRequest{
			Selector: s,
			AtMost:   count - total,
			Reason:   v.field("reason"),
		})
		total += last.Discarded

		finished := last.Remaining == 0 || last.Discarded == 0 || total >= count
		if err != nil || finished || time.Now().After(deadline) {
			break
		}
	}

	n := notice{Title: "Discarded " + humanize.Count(total, "event"), Command: dlqCommand("discard", s, "--reason", v.field("reason"))}
	switch left := last.Remaining + last.InReplay; {
	case err != nil && total == 0:
		return err
	case err != nil:
		n.Tone, n.Text = "warn", "A later request failed, so some events may remain."
	case left > 0:
		n.Tone, n.Text = "warn", fmt.Sprintf("Remaining: %s, including %s being replayed.", humanize.Count(left, "event"), humanize.Number(last.InReplay))
	}
	return v.done("dead-letters", n)
}

func (v *visit) export() error {
	s, _, err := v.confirmed()
	if err != nil {
		return err
	}

	sent, err := v.download("dead-letters.ndjson", func(w io.Writer) error {
		return v.api.Export(v.ctx, client.DeadLetterFilter{Selector: s}, w)
	})
	if sent || err != nil {
		return err
	}

	return v.done(link("dead-letters", selectorPairs(s)...), notice{
		Title:   "There was nothing to export",
		Tone:    "warn",
		Command: dlqCommand("export", s),
		Text:    "These dead letters were replayed or discarded in the meantime.",
	})
}
