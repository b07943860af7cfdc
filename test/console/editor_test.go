package console

import (
	"encoding/json"
	"fmt"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"

	"penstock/client"
	"penstock/internal/spec"
	"penstock/internal/testkit/systems"
)

// editing is one cluster and one browser. Each subtest has a channel of its own.
type editing struct {
	*shop
	b    *browser
	home string
}

func TestTheEditorIsAsSafeAsTheCommandLineAndKeepsWhatWasTyped(t *testing.T) {
	systems.Only(t)
	c := startCluster(t)
	s := &editing{shop: openShop(t, c), b: startBrowser(t), home: consoleOf(c.Nodes[0])}
	s.b.logIn(s.home, rootToken)

	s.b.run("a filter that fails on the latest events is refused", s.failedTrial)
	s.b.run("removing an emitter or a source needs consent", s.removals)
	s.b.run("a change that affects pending events needs consent", s.pendingEvents)
	s.b.run("a variable without a value is refused", s.variable)
	s.b.run("an excluded sample is filtered", s.filteredSample)
	s.b.run("an excluded event is filtered", s.filteredEvent)
	s.b.run("a new channel shows no defaults", s.newChannel)
	s.b.run("a new order of emitters is a change", s.reordering)
	s.b.run("a repeated Apply is no failure", s.repeatedApply)
	s.b.run("two people cannot both create a channel", s.simultaneousCreation)
	s.b.run("showing the defaults keeps the edits", s.defaults)
	s.b.run("invisible characters are stored as typed", s.invisibleCharacters)
	s.b.run("a transform reopens as it was written", s.readableTransform)

	s.b.open(s.home + "channel?name=orders&tab=spec")
	c.Nodes[1].Kill()
	c.Nodes[2].Kill()
	s.b.run("an outage is no error of the spec", s.previewWithoutLeader)
	s.b.run("a channel's page survives an outage", s.pageWithoutLeader)
}

// fileOf returns a file with one channel. emitters is the content of a YAML list in brackets.
func fileOf(channel, emitters string) string {
	return fmt.Sprintf("channels:\n- {name: %s, semantics: at-least-once, order: none, emitters: [%s]}\n", channel, emitters)
}

// preview opens the editor of a channel, or of a new one for "", and previews a file.
func (s *editing) preview(channel, file string) {
	s.b.t.Helper()
	s.b.open(s.home + "channel?tab=spec&name=" + channel)
	s.b.fill("#file", file)
	s.b.click("main", "Preview changes")
}

func (s *editing) stored(t *testing.T, name string) (parsed spec.Channel) {
	t.Helper()
	channel, err := s.api.LatestChannel(t.Context(), name)
	require.NoError(t, err)
	require.NoError(t, json.Unmarshal(channel.Spec, &parsed))
	return parsed
}

// applyRegardless presses Apply in a browser that ignores required checkboxes, and expects the preview again.
func (s *editing) applyRegardless() {
	s.b.t.Helper()
	eval[bool](s.b, "file.form.noValidate = true")
	s.b.click("main", "Apply")
	s.b.shows("Nothing has been applied yet")
}

func (s *editing) failedTrial(t *testing.T) {
	b := s.b
	s.put(t, "cards", `"order":"none","emitters":[{"name":"out","kind":"queue"}]`)
	_, err := s.api.Send(t.Context(), "cards", []byte(`{"card":"4242"}`), "application/json", client.SendOptions{})
	require.NoError(t, err)

	s.preview("cards", fileOf("cards", `{name: out, kind: queue, filter: 'data.card != ""'}`))
	require.NotContains(t, b.text(), "Ignore the trial")

	s.preview("cards", fileOf("cards", "{name: out, kind: queue, filter: data.card > 5}"))
	s.applyRegardless()
	b.shows("has an expression that fails on its latest events")
	b.checkAccessibility("a refusal")

	// Consent is given to one text, so it does not cover the next mistake.
	b.press("main", "Ignore the trial")
	b.fill("#file", fileOf("cards", "{name: out, kind: queue, filter: data.card > 6}"))
	b.click("main", "Preview changes")
	require.False(t, eval[bool](b, `document.querySelector("[name=ignore-trial]").checked`))

	b.press("main", "Ignore the trial")
	b.click("main", "Apply")
	b.shows("cards is now at version 2")
}

func (s *editing) removals(t *testing.T) {
	b := s.b
	s.put(t, "shrinking", `"order":"none","sources":[{"name":"bank","plugin":{"name":"bank"}}],"emitters":[{"name":"old","kind":"queue"}]`)
	s.send(t, "shrinking", "order.paid", "c-1", 2)

	s.preview("shrinking", fileOf("shrinking", ""))
	b.press("main", "Discard the pending events")
	b.click("main", "Preview changes")
	s.applyRegardless()
	b.shows("would lose 1 source (bank)", "would lose 1 emitter")

	b.press("main", "Remove these emitters")
	s.applyRegardless()
	b.press("main", "Remove these sources")
	b.click("main", "Apply")
	b.shows("shrinking is now at version 2", "Discarded 2 events")
}

func (s *editing) pendingEvents(t *testing.T) {
	b := s.b
	s.put(t, "reminders", `"order":"none","emitters":[{"name":"out","kind":"stdout","delay":"24h"}]`)
	s.send(t, "reminders", "order.paid", "c-1", 3)

	s.preview("reminders", fileOf("reminders", "{name: out, kind: stdout, delay: 1h}"))
	s.applyRegardless()
	b.shows("reminders/out: 3 events may be sent at once")

	b.press("main", "Accept this")
	b.click("main", "Apply")
	b.shows("reminders is now at version 2")
}

func (s *editing) variable(*testing.T) {
	s.preview("", fileOf("clinics", `{name: out, kind: stdout, filter: 'data.clinic == "$(CLINIC)"'}`))
	s.b.shows("Line 2", "the variable CLINIC has no value")
}

func (s *editing) filteredSample(t *testing.T) {
	b := s.b
	s.preview("", fileOf("sampled", `{name: out, kind: stdout, types: [order.paid], filter: data.cents > 5, transform: '{"sent": data.cents}'}`))
	output := func(data string) string {
		b.fill("[name=sample]", data)
		b.click("main", "Preview changes")
		return eval[string](b, "outputs.innerText")
	}

	require.NotContains(t, output(`{"cents": 9}`), `"sent"`, "the sample has another type")
	b.fill("[name=sample_type]", "order.paid")
	require.Contains(t, output(`{"cents": 9}`), `"sent"`)
	require.Contains(t, output(`{"cents": 1}`), "Filtered")
	require.Contains(t, output(`{"cents": "9"}`), "would be poison")
}

func (s *editing) filteredEvent(t *testing.T) {
	s.put(t, "picky", `"order":"none","emitters":[{"name":"out","kind":"stdout","types":["order.paid"],"transform":"{'sent': 1}"}]`)
	position := s.send(t, "picky", "order.created", "c-1", 1).Position

	s.b.open(s.home + "event?channel=picky&outputs=1&position=" + position.String())
	output := eval[string](s.b, "outputs.innerText")
	require.Contains(t, output, "Filtered")
	require.NotContains(t, output, `"sent"`)
}

func (s *editing) newChannel(t *testing.T) {
	b := s.b
	b.open(s.home + "channel")
	b.click("main", "Preview changes")

	shown := eval[string](b, "difference.innerText")
	require.Contains(t, shown, "billing.example.com")
	require.NotContains(t, shown, "retry")
	require.True(t, eval[bool](b, `document.querySelector("[name=seen]").getBoundingClientRect().bottom + scrollY < innerHeight`))
}

func (s *editing) reordering(t *testing.T) {
	s.put(t, "pair", `"order":"none","emitters":[{"name":"a","kind":"stdout"},{"name":"b","kind":"stdout"}]`)

	s.preview("pair", fileOf("pair", "{name: b, kind: stdout}, {name: a, kind: stdout}"))
	s.b.shows("1 change to pair", "order of the emitters")
}

// applyRequest is a script for the body that the Apply button would send.
const applyRequest = `new URLSearchParams(new FormData(file.form, document.querySelector("[name=seen]")))`

func (s *editing) repeatedApply(t *testing.T) {
	b := s.b

	// The first request is the one whose response gets lost.
	applyTwice := func() {
		eval[bool](b, `fetch(file.form.action, {method: "POST", body: `+applyRequest+`, redirect: "manual"}).then(() => true)`)
		b.click("main", "Apply")
	}

	s.preview("", fileOf("twice", "{name: a, kind: stdout}"))
	applyTwice()
	b.shows("twice already has this spec", "version 1")

	s.preview("twice", fileOf("twice", "{name: a, kind: stdout, concurrency: 3}"))
	applyTwice()
	b.shows("twice already has this spec", "version 2")
}

func (s *editing) simultaneousCreation(t *testing.T) {
	// Each round is a race, which the requests may miss.
	const rounds = 5

	for round := range rounds {
		name := fmt.Sprint("contested-", round)

		var forms []string
		for _, emitter := range []string{"mine", "yours"} {
			s.preview("", fileOf(name, "{name: "+emitter+", kind: stdout}"))
			forms = append(forms, eval[string](s.b, applyRequest+".toString()"))
		}

		pages := eval[[]string](s.b, fmt.Sprintf(`Promise.all([%q, %q].map(form =>
			fetch("channel", {method: "POST", body: new URLSearchParams(form), redirect: "manual"}).then(response => response.text())))`,
			forms[0], forms[1]))
		require.Equal(t, 1, strings.Count(pages[0]+pages[1], "already exists"), "one of them must lose")

		channel, err := s.api.LatestChannel(t.Context(), name)
		require.NoError(t, err)
		require.EqualValues(t, 1, channel.Version)
	}
}

func (s *editing) defaults(t *testing.T) {
	b := s.b
	b.open(s.home + "channel?name=orders&tab=spec")
	b.fill("#file", "# unsaved")

	b.press("main", "Show the defaults")
	b.until(`document.body.innerText.includes("dead_letter:") || file.value.includes("dead_letter:")`)
	require.Equal(t, "# unsaved", eval[string](b, "file.value"))
}

func (s *editing) invisibleCharacters(t *testing.T) {
	const persian, disguised = "می\u200cخواهم", "a\u202egnp.exe"
	b := s.b

	s.preview("", fileOf("persian", "{name: out, kind: stdout, accept_warnings: [odd-types], types: ["+persian+", "+disguised+"]}"))
	b.click("main", "Apply")
	stored := s.stored(t, "persian")
	require.Equal(t, []string{persian, disguised}, stored.Emitters[0].Types)

	b.click(".tabs", "Spec")
	require.Contains(t, eval[string](b, "file.value"), `"a\u202egnp.exe"`)
	b.click("main", "Preview changes")
	b.shows("No changes")
}

func (s *editing) readableTransform(t *testing.T) {
	const oneLine = `transform: '{"text": data.text}'`
	b := s.b
	s.put(t, "chat", `"order":"none","emitters":[{"name":"a","kind":"stdout","transform":"{\"text\": data.text}"},
		{"name":"b","kind":"stdout","transform":"{\n  \"text\": data.text\n}\n"}]`)

	b.open(s.home + "channel?name=chat&tab=spec")
	file := eval[string](b, "file.value")
	require.Contains(t, file, oneLine)
	require.Contains(t, file, "transform: |\n          {\n            \"text\": data.text\n")

	b.fill("#file", strings.Replace(file, oneLine, `transform: '{"body": data.text}'`, 1))
	b.click("main", "Preview changes")
	b.shows(`+ '{"body": data.text}'`)
}

func (s *editing) previewWithoutLeader(t *testing.T) {
	b := s.b
	b.click("main", "Preview changes")
	require.Regexp(t, "leader|majority", b.text())
	require.NotContains(t, b.text(), "The spec has")
}

func (s *editing) pageWithoutLeader(*testing.T) {
	s.b.open(s.home + "channel?name=payments")
	s.b.shows("/v1/channels/payments/events", "This page may be out of date")
}
