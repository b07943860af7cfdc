package api

import (
	"context"
	"errors"
	"sync"
	"testing"

	"github.com/stretchr/testify/require"

	"penstock/client/apitype"
	"penstock/cluster"
	"penstock/internal/spec"
)

// selectorReads are the reads of dead letters. Each ends where the selector's parameters begin.
var selectorReads = []string{"/v1/dlq?", "/v1/dlq/groups?", "/v1/dlq/export?", "/v1/dlq/export?all_nodes=0&"}

// lagBehind makes the node a follower that learns of a change only when it next catches up.
func (s *surface) lagBehind(change func()) {
	change = sync.OnceFunc(change)
	s.DuringReadIndex = func(context.Context) error {
		change()
		return nil
	}
}

func ordersWith(emitter string) spec.Channel {
	c := orders()
	c.Emitters = []spec.Emitter{hook(emitter)}
	return c
}

func TestASelectorWithAnUnknownNameIsNotAnEmptySuccess(t *testing.T) {
	s := newSurface(t)
	s.Put(ordersWith("billing"))
	other := ordersWith("archive")
	other.Name = "other"
	s.Put(other)

	for _, read := range append([]string{"/v1/dlq?stale=1&", "/v1/dlq/groups?stale=1&"}, selectorReads...) {
		for _, known := range []string{"", "channel=orders", "channel=orders&emitter=billing", "emitter=archive"} {
			s.get(read + known).ok(nil)
		}

		s.get(read+"channel=ordres").problem(404, "no-such-channel")
		s.get(read+"channel=ordres&emitter=billing").problem(404, "no-such-channel")
		s.get(read+"channel=orders&emitter=biling").problem(404, "not-found")
		s.get(read+"channel=orders&emitter=archive").problem(404, "not-found")
		require.Contains(t, s.get(read+"emitter=biling").problem(404, "not-found").Detail, `"biling"`)
	}
}

func TestASelectorFindsNamesThatWereJustCreatedThroughAnotherNode(t *testing.T) {
	for _, read := range selectorReads {
		for _, names := range []string{"channel=orders", "emitter=billing"} {
			s := newSurface(t)
			s.lagBehind(func() { s.Put(ordersWith("billing")) })

			s.get(read + names).ok(nil)
		}
	}
}

func TestASelectorIsNotCalledUnknownByANodeThatIsCutOff(t *testing.T) {
	s := newSurface(t)
	s.Put(orders())
	s.ReadIndexError = errors.New("no leader within 3s")

	for _, read := range selectorReads {
		s.get(read+"channel=new").problem(503, "no-leader")
	}
	s.get("/v1/dlq/export?all_nodes=0&channel=orders").ok(nil)
}

func TestASelectorRevealsNoNamesToACallerWithoutTheRole(t *testing.T) {
	s := newSurface(t)
	s.Put(ordersWith("billing"))
	token := s.requireToken(`"consumer:shop.*"`)

	for _, read := range selectorReads {
		for _, names := range []string{"channel=orders", "channel=ordres", "emitter=billing", "emitter=biling"} {
			s.call("GET", read+names, "", token).problem(403, "forbidden")
		}
	}
}

func TestARangeThatEndsBeforeItBeginsIsRejected(t *testing.T) {
	const complaint = `until "2h" is earlier than since "1h"`
	s := newSurface(t)
	s.Put(ordersWith("billing"))

	for _, read := range append([]string{"/v1/channels/orders/delayed?"}, selectorReads...) {
		require.Contains(t, s.get(read+"since=1h&until=2h").problem(400, "bad-request").Detail, complaint, read)
	}

	const names = `"channel":"orders","emitter":"billing",`
	for path, fields := range map[string]string{
		"/v1/jobs":                                   names + `"kind":"dead_letters",`,
		"/v1/dlq/discard/selected":                   names,
		"/v1/emitters/orders/billing/purge":          "",
		"/v1/emitters/orders/billing/delayed/cancel": "",
	} {
		for _, mode := range []string{`"dry_run":true`, `"reason":"r"`} {
			response := s.call("POST", path, `{`+fields+`"since":"1h","until":"2h",`+mode+`}`)
			require.Contains(t, response.problem(400, "bad-request").Detail, complaint, path)
		}
	}

	// Both ends are inclusive, so a range may be a single instant.
	s.get("/v1/dlq?since=1h&until=1h").ok(nil)
	s.get("/v1/dlq?since=2h&until=1h").ok(nil)
}

func TestADiscardThatFailsHalfwayReportsItsProgress(t *testing.T) {
	s := newSurface(t)
	s.DeadLetters("n1", 600)

	// The leader is lost after the first part.
	open := func() int { return len(s.Machine.DeadLetters("", "", "")) }
	lost := false
	s.BeforePropose = func(context.Context, []byte) error {
		if open() < 600 && !lost {
			lost = true
			return &cluster.ProposeError{Outcome: cluster.NotCommitted, Reason: cluster.ReasonNoLeader}
		}
		return nil
	}

	response := s.call("POST", "/v1/dlq/discard/selected", `{"channel":"c","emitter":"e","reason":"r"}`)
	require.Equal(t, 100, open())

	var out apitype.Discarded
	response.ok(&out)
	require.EqualValues(t, 500, out.Discarded)
	require.EqualValues(t, 100, out.Remaining)
}

func TestSelectingByOrderKeyRequiresTheConsumerRole(t *testing.T) {
	s, tokens, _ := guarded(t)
	const body = `{"channel":"orders","emitter":"e","key":"ann","dry_run":true`

	for _, c := range []struct{ role, method, path, body string }{
		{"viewer", "GET", "/v1/dlq?channel=orders&key=ann", ""},
		{"viewer", "GET", "/v1/dlq/groups?key=ann", ""},
		{"operator", "POST", "/v1/dlq/discard/selected", body + `}`},
		{"operator", "POST", "/v1/emitters/orders/e/purge", `{"key":"ann","dry_run":true}`},
		{"operator", "POST", "/v1/emitters/orders/e/delayed/cancel", `{"key":"ann","dry_run":true}`},
		{"operator", "POST", "/v1/jobs", body + `,"kind":"dead_letters"}`},
		{"operator", "POST", "/v1/jobs", body + `,"kind":"delivered","since":"1h"}`},
	} {
		denied := s.call(c.method, c.path, c.body, "Authorization: Bearer "+tokens[c.role])
		require.Equal(t, 403, denied.code, c.path)
		require.Contains(t, denied.body, "key requires the consumer role")

		require.NotEqual(t, 403, s.call(c.method, c.path, c.body, "Authorization: Bearer "+tokens["all"]).code, c.path)
	}
}
