package console

import (
	"cmp"
	"crypto/rand"
	"crypto/sha256"
	"encoding/json"
	"fmt"
	"net/http"
	"strings"

	"penstock/client"
	"penstock/client/apitype"
	"penstock/internal/humanize"
	"penstock/internal/spec"
)

const (
	// testSource is the source attribute of an event from the console.
	testSource = "penstock/console"

	// These are suggested where the channel's spec allows or requires them.
	testType = "penstock.test"
	testKey  = "test"
)

// testEventForm is the form "Send a test event", filled in so that the channel accepts it.
type testEventForm struct {
	Denied  string // why it cannot be used
	URL     string
	Command string

	Type, Key   string
	Types       []string // that the channel declares
	KeyRequired bool
	Notes       []string // what the channel asks of the data
}

func (v *visit) testEventFormOf(c apitype.Channel) testEventForm {
	// Without the spec the form has no suggestions, and the API still checks the event.
	var s spec.Channel
	_ = json.Unmarshal(c.Spec, &s)

	if denied := cmp.Or(v.Needs("producer", c.Name), v.needsLeader()); denied != "" {
		return testEventForm{Denied: denied}
	}
	if s.Inbound != nil {
		// The API would accept the event, but receivers could not tell it from one whose signature was verified.
		return testEventForm{Denied: "This channel receives signed webhooks, so send a test from the service that signs them."}
	}

	form := testEventForm{
		URL:         link("send", "channel", c.Name, "form", rand.Text()),
		Type:        suggestedType(&s),
		Types:       firstRows(s.Types),
		KeyRequired: s.RequiresKey() && len(s.KeyFrom) == 0,
		Notes:       dataNotes(&s),
	}
	if form.KeyRequired {
		form.Key = testKey
	}
	form.Command = sendCommand(c.Name, form.Type, form.Key)
	return form
}

// suggestedType returns a type that the channel accepts, or "" if it takes the type from the data.
func suggestedType(s *spec.Channel) string {
	switch {
	case s.TypeFrom != "":
		return ""
	case spec.MatchesType(s.Types, testType):
		return testType
	case spec.IsTypePrefix(s.Types[0]):
		return strings.TrimSuffix(s.Types[0], "*") + "test"
	}
	return s.Types[0]
}

func dataNotes(s *spec.Channel) (notes []string) {
	if len(s.Schema) > 0 {
		notes = append(notes, "The data must match the channel’s schema.")
	}
	if s.Split != "" {
		notes = append(notes, "The data needs an array at "+s.Split+", and each of its items becomes an event.")
	}
	if s.TypeFrom != "" {
		notes = append(notes, "Unless you enter a type, it comes from "+s.TypeFrom+" in the data.")
	}
	if len(s.KeyFrom) > 0 {
		notes = append(notes, "Unless you enter an order key, it comes from "+strings.Join(s.KeyFrom, " and ")+" in the data.")
	}
	if len(s.IDFrom) > 0 {
		notes = append(notes, "The id comes from "+strings.Join(s.IDFrom, " and ")+" in the data, so each test needs a new value there.")
	}
	return notes
}

func (v *visit) send() error {
	channel, kind, key := v.Param("channel"), v.field("type"), v.field("key")

	// A browser submits each line break of a text area as CR LF.
	data := strings.ReplaceAll(v.field("data"), "\r\n", "\n")

	header := http.Header{"Penstock-Source": {testSource}}
	for name, value := range map[string]string{"Penstock-Type": kind, "Penstock-Key": key} {
		if value != "" {
			header.Set(name, percentEncoded(value))
		}
	}

	// The same form with the same content is the same event. Edited content gets another id, which would otherwise be a conflict.
	form := cmp.Or(v.Param("form"), rand.Text())
	id := fmt.Sprintf("test-%.10x", sha256.Sum256(fmt.Appendf(nil, "%q", []string{form, kind, key, data})))

	result, err := v.api.Send(v.ctx, channel, []byte(data), "application/json", client.SendOptions{
		IdempotencyKey: id,
		Detail:         true,
		Header:         header,
	})
	if err != nil {
		return err
	}

	page, n := link("events", "channel", channel), sentListNotice(channel, result)
	if len(result.Events) == 1 {
		e := result.Events[0]
		page, n = eventPage(channel, e.Position), sentNotice(channel, e, strings.HasPrefix(e.ID, id))
	}
	n.Command = sendCommand(channel, kind, key)
	return v.done(page, n)
}

// sentNotice says what became of a test event. hasFormID is false if the channel takes its ids from the data.
func sentNotice(channel string, e apitype.SentEvent, hasFormID bool) notice {
	n := notice{Title: channel + " has accepted the test event", Text: "This page shows what its emitters do with it."}

	switch {
	case e.DuplicateOf != nil && hasFormID:
		n.Text = "The form was submitted more than once, but the event was stored only once. " + n.Text
	case e.Poisoned:
		n = notice{Tone: "warn", Title: channel + " has stored the test event as poison"}
		n.Text = "The event breaks a rule of the channel, so it will not be delivered."
	case e.DuplicateOf != nil:
		n = notice{Tone: "warn", Title: channel + " already has an event with this id"}
		n.Text = "The channel takes its ids from the data, so nothing new was stored. This page shows the event that it has."
	}

	if !e.Deduplicated {
		n.Text += " The channel found no id in the data, so it cannot recognize a repeat, and each submit stores another event."
	}
	return n
}

// sentListNotice is sentNotice for a channel that splits the data into events.
func sentListNotice(channel string, result apitype.SendResult) notice {
	if len(result.Events) == 0 {
		return notice{Tone: "warn", Title: channel + " has stored no event", Text: "The array that the channel splits into events was empty."}
	}

	n := notice{Title: channel + " has accepted " + humanize.Count(result.Accepted, "new test event")}
	if repeats := len(result.Events) - result.Accepted; repeats > 0 {
		n.Text = "It already had the id of " + humanize.Count(repeats, "event") + ", which it did not store again. "
	}
	if result.Poisoned > 0 {
		n.Tone = "warn"
		n.Text += "It has stored " + humanize.Count(result.Poisoned, "invalid event") + " as poison, which will not be delivered."
	}
	return n
}

func sendCommand(channel, kind, key string) string {
	return command("send", channel, "event.json", "--event-source", testSource, "--event-type", kind, "--event-key", key)
}
