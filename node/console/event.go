package console

import (
	"bytes"
	"cmp"
	"encoding/json"
	"fmt"
	"maps"
	"net/http"
	"regexp"
	"slices"
	"strings"
	"time"

	"penstock/client/apitype"
	"penstock/internal/words"
)

// maxData is how much of an event's data a page shows, in bytes.
const maxData = 32 << 10

type eventView struct {
	apitype.Event
	Stories    []story
	Attributes [][2]string
	Data       []token
	DataType   string
	Cut        bool
	TraceURL   string // empty if there is no trace to open
}

// story is what has happened to the event at one emitter.
type story struct {
	apitype.Delivery
	Steps  []step
	Replay *action
}

// Outcome says how a finished delivery has ended.
func (s story) Outcome() string {
	return words.Sentence(capital(strings.TrimPrefix(s.Next, "nothing: ")))
}

// Tries writes the number of attempts.
func (s story) Tries() string { return words.Count(s.Attempts, "attempt") }

type step struct {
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
	for _, d := range firstRows(e.Deliveries) {
		s := story{Delivery: d, Steps: v.timeline(e.ExplainedEvent, d)}
		if d.DeadLetterID != "" {
			s.Replay = new(v.tryAction("Replay to "+d.Emitter, d.DeadLetterID, d.State, v.With()))
		}
		if d.State == "pending" || d.DeadLetterID != "" {
			v.Live.Every = calmly
		}
		view.Stories = append(view.Stories, s)
	}
	slices.SortStableFunc(view.Stories, func(a, b story) int { return len(b.Steps) - len(a.Steps) }) // trouble first
	return v.show("event", cmp.Or(e.Type, "Event")+" "+e.ID, view)
}

// timeline has only the steps that the log or the owner still knows. It is empty for a delivery without trouble.
func (v *visit) timeline(e apitype.ExplainedEvent, d apitype.Delivery) []step {
	if d.State != "pending" && d.DeadLetterID == "" && d.DeadLetteredAt == "" && d.FirstFailure == "" && len(d.Failures) == 0 {
		return nil
	}
	start := parseTime(e.AcceptedAt)
	after := func(at string) string {
		if at == "" || start.IsZero() {
			return ""
		}
		return "+" + brief(parseTime(at).Sub(start).Seconds())
	}
	steps := []step{{When: start.UTC().Format("15:04:05.000"), Tone: "accent", Title: "Accepted", Text: "Committed at position " + e.Position.String() + "."}}
	if start.IsZero() {
		steps[0].When = ""
	}
	if missing := int(d.Attempts) - len(d.Failures); d.FirstFailure != "" && missing > 1 && len(d.Failures) > 0 {
		steps = append(steps, step{When: after(d.FirstFailure), Tone: "warn", Title: "First failure", Text: "Only the latest attempts are still known."})
	}
	failures := d.Failures
	if len(failures) == 0 && d.LastReason != "" && d.State != "delivered" {
		failures = []apitype.Failure{{At: d.LastAttempt, Class: d.LastClass, Status: d.LastStatus, Error: d.LastReason, Response: d.LastResponse}}
	}
	gaveUp := len(steps) // where the delivery became a dead letter
	for _, f := range failures {
		steps = append(steps, failureStep(f, after(f.At)))
		if !parseTime(f.At).After(parseTime(d.DeadLetteredAt)) || len(failures) == 1 {
			gaveUp = len(steps)
		}
	}
	if d.DeadLetteredAt != "" {
		steps = slices.Insert(steps, gaveUp, deadStep(e, d, after(d.DeadLetteredAt)))
	}
	if b := d.WaitsFor; b != nil {
		steps = append(steps, step{
			Tone: "pending", Title: "Waits for its key", Quoted: b.LastResponse, Link: choice{Label: b.EventID, URL: eventPage(e.Channel, b.Position)},
			Text: "An earlier event of the key is " + cmp.Or(b.State, "pending") + ", after " + words.Count(b.Attempts, "attempt") + ":",
		})
	}
	return append(steps, v.lastStep(d, after(d.LastAttempt)))
}

func failureStep(f apitype.Failure, when string) step {
	s := step{When: when, Tone: "warn", Title: "An attempt failed", Text: capital(f.Class) + ": " + words.Sentence(f.Error), Quoted: f.Response}
	if f.Status != 0 {
		s.Title = fmt.Sprint("An attempt got ", f.Status)
	}
	if received, end, _ := strings.Cut(f.Error, "; "); f.Class == "lease" {
		s.Title, s.Text = capital(received), words.Sentence(capital(end))
	}
	if f.Class == "permanent" {
		s.Tone = "dead"
	}
	return s
}

func deadStep(e apitype.ExplainedEvent, d apitype.Delivery, when string) step {
	s := step{When: when, Tone: "dead", Title: "Became a dead letter"}
	if d.State == "poison" {
		s.Tone, s.Title = "poison", "Kept as poison"
	}
	if d.DeadLetterID != "" {
		s.Link = choice{Label: "Others of this type", URL: link("dead-letters", "channel", e.Channel, "emitter", d.Emitter, "type", e.Type)}
	}
	return s
}

func (v *visit) lastStep(d apitype.Delivery, when string) step {
	if why, final := strings.CutPrefix(d.Next, "nothing: "); final && d.DeadLetterID == "" {
		return step{When: when, Tone: tone(d.State), Title: capital(d.State), Text: words.Sentence(capital(why))}
	}
	next, _, _ := strings.Cut(d.Next, "; to replay it now") // the page has a button for that
	s := step{Tone: "soft", Title: "Next: " + next, Future: true}
	if wait := parseTime(d.NextAttempt).Sub(v.Status.At); wait > time.Second {
		s.When = "in " + brief(wait.Seconds())
	}
	return s
}

// readEvent divides the event, which only a consumer gets, into attributes and data.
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
			view.Data = []token{{Text: "base64: " + shorten(textOf(raw), maxData)}}
			view.Cut = len(raw) > maxData
		case "datacontenttype":
			view.DataType = textOf(raw)
		case "id", "source", "type", "specversion", "partitionkey":
		default:
			view.Attributes = append(view.Attributes, [2]string{name, shorten(textOf(raw), 1000)})
		}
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

// highlight indents and colours JSON. Deep data would grow with the square of its depth, so it stays as it is.
func highlight(data []byte) (tokens []token, cut bool) {
	var indented bytes.Buffer
	if len(data) > maxData || bytes.Count(data, []byte("["))+bytes.Count(data, []byte("{")) > 200 ||
		json.Indent(&indented, data, "", "  ") != nil || indented.Len() > 2*maxData {
		return []token{{Text: shorten(string(data), maxData)}}, len(data) > maxData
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
