package api

import (
	"strings"
	"testing"

	"github.com/stretchr/testify/require"

	"penstock/client/apitype"
	"penstock/event"
	"penstock/internal/spec"
)

func splitting(change func(*spec.Channel)) spec.Channel {
	c := orders()
	c.Split, c.TypeFrom = "/alerts", "/status"
	change(&c)
	return c
}

// counts returns the events that were accepted, were duplicates, and became poison.
func (a response) counts() []int {
	var r apitype.SendResult
	a.ok(&r)
	return []int{r.Accepted, r.Duplicates, r.Poisoned}
}

func (s *surface) stored(part func(event.Event) string) (all []string) {
	for _, e := range s.storedEvents() {
		all = append(all, part(e))
	}
	return all
}

func typeOf(e event.Event) string { return e.Type }

const twoAlerts = `{"alerts":[{"status":"firing","n":1},{"status":"resolved","n":2}]}`

func TestEachElementGetsItsTypeAndIsADuplicateWhenItComesAgain(t *testing.T) {
	s := newSurface(t)
	s.Put(splitting(func(c *spec.Channel) { c.IDFrom = []string{"/n"} }))
	require.Equal(t, []int{2, 0, 0}, s.call("POST", ordersPath, twoAlerts, jsonType).counts())
	require.Equal(t, []int{1, 1, 0}, s.call("POST", ordersPath, `{"alerts":[{"n":3},{"n":1}]}`, jsonType, "Penstock-Type: own").counts())
	require.Equal(t, []int{0, 0, 0}, s.call("POST", ordersPath, `{"alerts":[]}`, jsonType).counts())
	require.Equal(t, []int{1, 0, 0}, s.call("POST", ordersPath, batch("a"), batchType).counts())
	require.Equal(t, []string{"firing", "resolved", "own", "t"}, s.stored(typeOf))
}

func TestAnElementWithoutAUsableTypeFollowsOnInvalid(t *testing.T) {
	s := newSurface(t)
	for _, bad := range []string{`{}`, `{"status":""}`, `{"status":{}}`, `{"status":"a\n"}`, `{"status":"` + strings.Repeat("x", 5000) + `"}`} {
		body := `{"alerts":[{"status":"ok"},` + bad + `]}`
		s.Put(splitting(func(*spec.Channel) {}))
		p := s.call("POST", ordersPath, body, jsonType).problem(400, "bad-event")
		require.Equal(t, 1, *p.Ordinal)
		require.Equal(t, "type", p.Field)
		require.Contains(t, p.Detail, "/status")

		s.Put(splitting(func(c *spec.Channel) { c.OnInvalid = "poison" }))
		require.Equal(t, 1, s.call("POST", ordersPath, body, jsonType).counts()[2])
	}
	require.Equal(t, "split", s.call("POST", ordersPath, `{}`, jsonType).problem(400, "bad-event").Field)
}

func TestTheElementsOfAWebhookHaveItsIDAndTheirNumber(t *testing.T) {
	s := newSurface(t)
	s.putInbound(splitting(func(*spec.Channel) {}), spec.Inbound{Scheme: spec.SchemeGitHub}, "secret")
	send := func(id, body string) []int {
		return s.call("POST", inboundPath, body, jsonType, "X-Hub-Signature-256: sha256="+hexMAC("secret", body), "X-GitHub-Delivery: "+id).counts()
	}
	require.Equal(t, []int{2, 0, 0}, send("a", twoAlerts))
	require.Equal(t, []int{0, 2, 0}, send("a", twoAlerts))
	require.Equal(t, []int{0, 0, 0}, send("b", `{"alerts":[]}`))
	require.Equal(t, []string{"a/0 firing", "a/1 resolved"}, s.stored(func(e event.Event) string { return e.ID + " " + e.Type }))
	require.Equal(t, 1, send("c", `{"alerts":7}`)[2], "a signed webhook is never rejected for its content")
	require.Equal(t, []int{0, 1, 0}, send("c", `{"alerts":7}`))
}

func TestIDFromReadsEachElementOfAWebhook(t *testing.T) {
	s := newSurface(t)
	s.putInbound(splitting(func(c *spec.Channel) { c.IDFrom = []string{"/n"} }), spec.Inbound{Scheme: spec.SchemeGitHub}, "secret")
	require.Equal(t, []int{2, 0, 0}, s.fromGitHub("secret", twoAlerts).counts())
	const mixed = `{"alerts":[{"status":"resolved","n":2},{"status":"without an id"}]}`
	require.Equal(t, []int{1, 1}, s.fromGitHub("secret", mixed).counts()[1:])
	require.Equal(t, []int{0, 2, 0}, s.fromGitHub("secret", mixed).counts())
}

func TestTheElementsOfAWebhookCountForTheLimitOfMemory(t *testing.T) {
	s := newSurface(t, func(l *limits) { l.InFlightBytes = 4 << 20 })
	s.putInbound(splitting(func(c *spec.Channel) { c.TypeFrom = "" }), spec.Inbound{Scheme: spec.SchemeGitHub}, "secret")
	many := `{"alerts":[1` + strings.Repeat(",1", 9_999) + `]}` // 20 KB, but megabytes as events
	other, _ := s.deps.Ingest.Webhooks.Enter("other")
	require.True(t, other.Resize(1))
	s.fromGitHub("secret", twoAlerts).ok(nil)
	s.fromGitHub("secret", many).problem(503, "overloaded")
	other.Leave()
	require.Equal(t, 10_000, s.fromGitHub("secret", many).counts()[0], "the only request may exceed the limit")
	_, reserved := s.deps.Ingest.Webhooks.Load()
	require.Zero(t, reserved)
}

func TestTypeFromTakesPrecedenceOverTheTypeOfASchemeButNotOverASelector(t *testing.T) {
	s := newSurface(t)
	for _, selected := range []spec.Selector{{}, {Header: "X-GitHub-Event"}} {
		s.putInbound(splitting(func(*spec.Channel) {}), spec.Inbound{Scheme: spec.SchemeGitHub, Type: selected}, "secret")
		s.call("POST", inboundPath, twoAlerts, jsonType, "X-Hub-Signature-256: sha256="+hexMAC("secret", twoAlerts), "X-GitHub-Event: push").ok(nil)
	}
	require.Equal(t, []string{"firing", "resolved", "push", "push"}, s.stored(typeOf))
}
