package console

import (
	"bytes"
	"cmp"
	"encoding/json"
	"maps"
	"net/http"
	"regexp"
	"slices"
	"strings"
	"time"

	"penstock/client/apitype"
	"penstock/internal/humanize"
)

// maxData is how much of an event's data a page shows, in bytes.
const maxData = 32 << 10

type eventView struct {
	apitype.Event
	Stories []story
	Folded  []storyGroup

	Attributes [][2]string
	Data       []token
	DataType   string
	Cut        bool
	Curl       string // empty unless the page has the whole event

	Transforms bool     // an emitter of the channel has a transform
	Outputs    *outputs // nil unless they were asked for
	TraceURL   string   // empty if there is no trace to open
}

// story describes what has happened to the event at one emitter.
type story struct {
	apitype.Delivery
	EmitterURL string
	Steps      []step
	Actions    []action
}

// storyGroup holds uneventful stories with the same state, which take one line until the reader opens them.
type storyGroup struct {
	State   string
	Stories []story
}

// Badge is the state of the delivery. A dead letter counts as delivered once a replay has made a copy, which may still be waiting.
func (s story) Badge() string {
	switch {
	case s.Parked:
		return "parked"
	case s.State == "delivered" && s.DeadLetteredAt != "" && s.LastAttempt().Deferred != nil:
		return "copied"
	}
	return s.State
}

// Outcome says how a finished delivery has ended.
func (s story) Outcome() string {
	return humanize.Sentence(capital(strings.TrimPrefix(s.Next, "nothing: ")))
}

// Tries formats the number of attempts.
func (s story) Tries() string { return humanize.Count(s.Attempts, "attempt") }

// step is one entry in the timeline of a delivery.
type step struct {
	at      time.Time // determines the order
	untimed bool      // set if at is only a sort key, and not the real time

	When, Tone, Title, Text string
	Quoted                  string // from the destination
	Link                    choice
	Future                  bool
}

func (v *visit) event() error {
	position, err := apitype.ParsePosition(v.Param("position"))
	if err != nil {
		return rejection(http.StatusBadRequest, err.Error())
	}

	e, err := v.api.EventAt(v.ctx, v.Param("channel"), position, 0)
	if err = cmp.Or(err, v.loadStatus(0)); err != nil {
		return err
	}

	view := eventView{Event: e}
	view.readEvent()
	if e.TraceSampled {
		view.TraceURL = strings.ReplaceAll(v.console.cfg.TraceURL, "{trace_id}", e.TraceID)
	}
	v.addOutputs(&view)

	state := v.stateOf(e.Channel)
	full, folded := humanize.FoldDeliveries(firstRows(e.Deliveries))
	for _, d := range full {
		_, awaitsJob := jobUsing(state.jobs, d.Emitter)
		if d.State == "pending" || d.DeadLetterID != "" || awaitsJob {
			v.Live.Every = slowRefresh
		}
		view.Stories = append(view.Stories, v.story(state, e, d))
	}

	for _, group := range folded {
		stories := storyGroup{State: group.State}
		for _, d := range group.Deliveries {
			stories.Stories = append(stories.Stories, v.story(state, e, d))
		}
		view.Folded = append(view.Folded, stories)
	}

	// Show the longest timelines first, because those are the deliveries that had trouble.
	slices.SortStableFunc(view.Stories, func(a, b story) int { return len(b.Steps) - len(a.Steps) })
	return v.show("event", cmp.Or(e.Type, "Event")+" "+e.ID, view)
}

// story adds the timeline and the buttons to a delivery.
func (v *visit) story(state channelState, e apitype.Event, d apitype.Delivery) story {
	s := story{Delivery: d, EmitterURL: emitterPage(e.Channel, d.Emitter), Steps: v.timeline(e.ExplainedEvent, d)}

	if d.DeadLetterID != "" {
		replay, events := v.tryAction(state, e.Channel, d.Emitter, d.DeadLetterID, v.returnAddress())
		replay.Label = "Replay to " + d.Emitter
		if events > 1 {
			replay.Label = "Replay a batch of " + humanize.Count(events, "event")
		} else if events == unknownEvents {
			replay.Label += ", with any others of its batch"
		}
		s.Actions = append(s.Actions, replay)
	}

	switch {
	case d.DelayedID != "":
		s.Actions = append(s.Actions, v.delayedActions(state, e.Channel, d.Emitter, d.DelayedID)...)
	case d.DeadLetterID != "" || d.State == "pending":
		s.Actions = append(s.Actions, v.discardActions(state, e, d)...)
	case e.Readable && slices.Contains([]string{"delivered", "discarded", "resolved"}, d.State):
		s.Actions = append(s.Actions, v.resendAction(state, e.Channel, d.Emitter, e.Position))
	}
	return s
}

// addOutputs evaluates the transforms only on request, because the page may reload itself.
func (v *visit) addOutputs(view *eventView) {
	if len(view.CloudEvent) == 0 {
		return
	}

	if v.Param("outputs") != "" {
		view.Outputs = new(v.outputsOf(view.Channel, apitype.PreviewRequest{Position: &view.Position}))
		return
	}

	channel, err := v.api.Channel(v.ctx, view.Channel)
	view.Transforms = err == nil && len(transformingEmitters(channel.Spec)) > 0
}

// timeline returns the steps of a delivery that the log or a node still remembers. It is empty if the emitter had nothing
// to do.
func (v *visit) timeline(e apitype.ExplainedEvent, d apitype.Delivery) []step {
	var steps []step
	for _, a := range d.RecentAttempts {
		// If only the log knows of the success, finalStep describes it better.
		if a.Node != "" || a.Result != apitype.AttemptDelivered {
			steps = append(steps, attemptRow{a}.step(e.Channel))
		}
	}

	finished := d.State != "pending" && d.DeadLetterID == ""
	neverAttempted := len(steps) == 0 && d.Attempts == 0
	if finished && neverAttempted && d.DeadLetteredAt == "" {
		return nil
	}

	if d.FirstFailure != "" && len(steps) > 0 && int(d.Attempts) > len(steps)+1 {
		steps = append(steps, step{
			at:    parseTime(d.FirstFailure),
			Tone:  "warn",
			Title: "First failure",
			Text:  "Only the latest attempts are still known.",
		})
	}

	if d.Rebuilt {
		steps = append(steps, step{
			at:    parseTime(e.AcceptedAt),
			Tone:  "warn",
			Title: "Responses are missing",
			Text:  "The record was rebuilt from the log. Earlier responses were lost, or are on a node that has yet to hand them over.",
		})
	}

	if d.DeadLetteredAt != "" {
		steps = append(steps, deadStep(e, d))
	}

	showsOutcome := func(a apitype.Attempt) bool { return a.Result == d.State && a.Node != "" && !a.Replay }
	if finished && !slices.ContainsFunc(d.RecentAttempts, showsOutcome) {
		steps = append(steps, finalStep(d, steps))
	}

	slices.SortStableFunc(steps, func(a, b step) int { return a.at.Compare(b.at) })
	steps = slices.Insert(steps, 0, step{
		at:    parseTime(e.AcceptedAt),
		Tone:  "accent",
		Title: "Accepted",
		Text:  "Stored in channel " + e.Channel + ".",
	})

	for i := range steps {
		s := &steps[i]
		if s.at.IsZero() || s.untimed {
			continue
		}
		s.When = s.at.UTC().Format("15:04:05.000")
		if day := s.at.UTC().Format(time.DateOnly); day != v.Status.At.UTC().Format(time.DateOnly) {
			s.When = day + " " + s.When
		}
	}

	if b := d.WaitsFor; b != nil {
		state := cmp.Or(b.State, "pending")
		if b.StuckEvents > 1 {
			state += " in a batch of " + humanize.Count(b.StuckEvents, "event")
		}
		steps = append(steps, step{
			Tone:   "pending",
			Title:  "Blocked by an earlier event",
			Quoted: b.LastResponse,
			Link:   choice{Label: b.EventID, URL: eventPage(e.Channel, b.Position)},
			Text:   "An earlier event with the same key is " + state + ", after " + humanize.Count(b.Attempts, "attempt") + ":",
		})
	}

	if finished {
		return steps
	}
	return append(steps, v.nextStep(d))
}

func deadStep(e apitype.ExplainedEvent, d apitype.Delivery) step {
	s := step{at: parseTime(d.DeadLetteredAt), Tone: "dead", Title: "Became a dead letter"}
	if d.Attempts == 0 { // No attempt can show the reason.
		s.Text = humanize.Sentence(capital(d.Reason))
	}
	if d.State == "poison" {
		s.Tone, s.Title = "poison", "Kept as poison"
	}
	if d.DeadLetterID != "" {
		s.Link = choice{Label: "Others of this type", URL: link("dead-letters", "channel", e.Channel, "emitter", d.Emitter, "type", e.Type)}
	}
	return s
}

// finalStep describes how a delivery ended, for when no remembered attempt shows that. If its time is unknown, it sorts
// after the other steps.
func finalStep(d apitype.Delivery, others []step) step {
	s := step{at: d.LastAttempt().At, Tone: tone(d.State), Title: capital(d.State), Text: story{Delivery: d}.Outcome()}
	if d.DeadLetteredAt != "" || s.at.IsZero() {
		s.untimed = true
		for _, other := range others {
			if other.at.After(s.at) {
				s.at = other.at
			}
		}
	}
	return s
}

var replayAdvice = regexp.MustCompile(`; to (replay|resend|cancel) it.*|, then run penstock .*`)

func (v *visit) nextStep(d apitype.Delivery) step {
	// Cut off the advice on commands, because the page has buttons for those.
	next := replayAdvice.ReplaceAllString(d.Next, "")
	s := step{Tone: "soft", Title: "Next: " + next, Future: true}
	if wait := parseTime(d.NextAttempt).Sub(v.Status.At); wait > time.Second {
		s.When = "in " + brief(wait.Seconds())
	}
	return s
}

// readEvent splits the event into attributes and data. The API returns the event only to a caller with the consumer role.
func (view *eventView) readEvent() {
	var fields map[string]json.RawMessage
	if json.Unmarshal(view.CloudEvent, &fields) != nil {
		return
	}

	for _, name := range slices.Sorted(maps.Keys(fields)) {
		switch raw := fields[name]; name {
		case "data":
			view.Data, view.Cut = highlight(raw)
		case "data_base64":
			view.Data = []token{{Text: "base64: " + humanize.Truncate(textOf(raw), maxData)}}
			view.Cut = len(raw) > maxData
		case "datacontenttype":
			view.DataType = textOf(raw)
		case "id", "source", "type", "specversion", "partitionkey":
		default:
			view.Attributes = append(view.Attributes, [2]string{name, humanize.Truncate(textOf(raw), 1000)})
		}
	}

	if !view.Cut && len(view.CloudEvent) <= 2*maxData {
		view.Curl = curlOf(fields, view.WebhookID)
	}
}

func textOf(raw json.RawMessage) (text string) {
	if json.Unmarshal(raw, &text) != nil {
		return string(raw)
	}
	return text
}

type token struct{ Tone, Text string }

var jsonToken = regexp.MustCompile(`"(?:[^"\\]|\\.)*":?|[-\w.+]+|[^-\w.+"]+|"`)

// highlight indents and colours JSON, and reports whether it had to truncate the data. Data that is large or may be deeply
// nested is not indented, because indentation grows with the square of the depth.
func highlight(data []byte) (tokens []token, cut bool) {
	tooComplex := len(data) > maxData || bytes.Count(data, []byte("["))+bytes.Count(data, []byte("{")) > 200

	var indented bytes.Buffer
	if tooComplex || json.Indent(&indented, data, "", "  ") != nil || indented.Len() > 2*maxData {
		return []token{{Text: humanize.Truncate(string(data), maxData)}}, len(data) > maxData
	}

	for _, text := range jsonToken.FindAllString(indented.String(), -1) {
		t := token{Text: text}
		switch {
		case strings.HasSuffix(text, `":`) && text[0] == '"':
			t.Tone = "accent"
		case text[0] == '"':
			t.Tone = "delivered"
		case !strings.ContainsAny(text[:1], "{}[], \n"):
			t.Tone = "poison"
		}
		tokens = append(tokens, t)
	}
	return tokens, false
}
