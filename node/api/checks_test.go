package api

import (
	"context"
	"fmt"
	"net/url"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"

	"penstock/client/apitype"
	"penstock/event"
	"penstock/fsm/command"
	"penstock/internal/delivery"
	"penstock/internal/spec"
	"penstock/internal/spec/schema"
)

const orderSchema = `{"type":"object","required":["id"],"properties":{"id":{"type":"string"},"n":{"type":"integer"}}}`

func TestDataIsCheckedAgainstTheSchema(t *testing.T) {
	s := newSurface(t)
	c := orders()
	c.Schema = spec.RawJSON(orderSchema)
	s.Put(c)
	const good, bad = `{"id":"a","n":228930314431312345}`, `{"id":"b","n":1.5}`
	ndjson := "Content-Type: application/x-ndjson"
	s.call("POST", ordersPath, good, "Content-Type: application/json").ok(nil)
	p := s.call("POST", ordersPath, good+"\n"+bad+"\n"+good, ndjson).problem(400, "bad-event")
	require.Equal(t, "data", p.Field)
	require.Equal(t, 1, *p.Ordinal)
	require.Contains(t, p.Detail, "at /n: got number, want integer")
	require.Equal(t, "no", p.Committed)
	for name, body := range map[string]string{"number": `{"id":"a","n":1e99999}`, "array": `[]`} {
		require.Equal(t, "data", s.call("POST", ordersPath, body, "Content-Type: application/json").problem(400, "bad-event").Field, name)
	}
	require.Contains(t, s.call("POST", ordersPath, "text", "Content-Type: text/plain", "ce-specversion: 1.0", "ce-id: 1", "ce-source: /s", "ce-type: t").
		problem(400, "bad-event").Detail, "must be JSON")
	require.Equal(t, uint64(1), accepted(t, s))

	c.OnInvalid = "poison"
	s.Put(c)
	var got apitype.SendResult
	s.call("POST", ordersPath, good+"\n"+bad+"\n"+good, ndjson).ok(&got)
	require.Equal(t, 3, got.Accepted)
	require.Equal(t, 1, got.Poisoned)
}

// The schema changes between the check and the commit, so the batch is checked again under the new schema.
func TestABatchUnderAnOldSchemaIsCheckedAgain(t *testing.T) {
	s := newSurface(t)
	c := orders()
	c.IDFrom = []string{"/id"}
	s.Put(c)

	s.BeforePropose = func(_ context.Context, cmd []byte) error {
		if kind, _, _ := command.Split(cmd); kind == command.KindRequest && len(c.Schema) == 0 {
			c.Schema, c.IDFrom = spec.RawJSON(orderSchema), []string{"/n"}
			s.Put(c)
		}
		return nil
	}

	s.call("POST", ordersPath, `{"id":7,"n":1}`, "Content-Type: application/json").problem(400, "bad-event")
	require.Zero(t, accepted(t, s))

	c.Schema, c.IDFrom = nil, []string{"/id"}
	s.Put(c)
	var got apitype.SendResult
	s.call("POST", ordersPath+"?detail=1", `{"id":"x","n":1}`, "Content-Type: application/json").ok(&got)

	doc, err := schema.DecodeJSON([]byte(`{"n":1}`))
	require.NoError(t, err)
	want, err := spec.DeriveID(doc, []string{"/n"})
	require.NoError(t, err)
	require.Equal(t, want, got.Events[0].ID, "the id follows the spec at the time of the commit")
}

func TestMissingIDsAreDerivedFromTheData(t *testing.T) {
	s := newSurface(t)
	c := orders()
	c.Semantics, c.Dedup.Window, c.IDFrom = spec.ExactlyOnce, spec.Duration(7200e9), []string{"/order", "/version"}
	s.Put(c)
	send := func(body string, headers ...string) (got apitype.SendResult) {
		s.call("POST", ordersPath+"?detail=1", body, append(headers, "Content-Type: application/json")...).ok(&got)
		return got
	}
	first := send(`{"order":"o1","version":1,"at":"08:00"}`)
	require.True(t, first.Events[0].Deduplicated)
	again := send(`{"at":"09:00","version":1,"order":"o1"}`)
	require.EqualValues(t, 1, again.Duplicates)
	require.True(t, again.Events[0].Conflict, "same id, different content: the first wins, and the response reports the conflict")
	require.Equal(t, first.Events[0].ID, again.Events[0].ID)
	require.EqualValues(t, 1, send(`{"order":"o1","version":2}`).Accepted)
	require.Equal(t, first.Events[0].ID, send(`{"order":"o1","version":1}`, "Idempotency-Key: mine").Events[0].ID, "the id does not depend on the sender")
	p := s.call("POST", ordersPath, `{"order":"o1"}`, "Content-Type: application/json").problem(400, "bad-event")
	require.Equal(t, "id", p.Field)
	require.Contains(t, p.Detail, "/version is missing")

	c.OnInvalid = "poison"
	s.Put(c)
	s.call("POST", ordersPath, `{"order":"o1"}`, "Content-Type: application/json").problem(400, "bad-event")
	c.Semantics = spec.AtLeastOnce
	s.Put(c)
	got := send(`{"order":"o1"}`)
	require.EqualValues(t, 1, got.Poisoned)
	require.False(t, got.Events[0].Deduplicated)
}

func TestADryRunShowsTheDifferenceAndChangesNothing(t *testing.T) {
	s := newSurface(t)
	c := orders()
	c.Emitters = []spec.Emitter{hook("old")}
	info := s.Put(c)
	s.Send("orders", "a")

	type would struct {
		DryRun, Changed bool
		Version         uint64
		Changes         []spec.Change
		Rejected        string
	}
	put := func(c spec.Channel, more string) (w would) {
		c.ApplyDefaults()
		s.call("PUT", "/v1/channels/"+url.PathEscape(c.Name)+"?dry_run=1"+more, string(c.Canonical())).ok(&w)
		return w
	}

	before, _ := s.Machine.Applied()
	require.False(t, put(c, "").Changed)

	next := c
	next.Emitters = []spec.Emitter{hook("new")}
	next.Dedup.MaxKeys = 5
	w := put(next, "")
	require.True(t, w.Changed)
	require.Contains(t, w.Rejected, "emitter old has 1 pending")
	require.Empty(t, put(next, "&discard=1").Rejected)

	text := fmt.Sprint(w.Changes)
	require.Contains(t, text, "+ emitters[new]")
	require.Contains(t, text, "- emitters[old]")
	require.Contains(t, text, "~ dedup.max_keys: 0 -> 5")

	fresh := orders()
	fresh.Name = "fresh"
	require.NotEmpty(t, put(fresh, "").Changes)

	bad := strings.Replace(string(next.Canonical()), `"park"`, `"no"`, 1)
	s.call("PUT", "/v1/channels/orders?dry_run=1", bad).problem(400, "bad-request")

	after, _ := s.Machine.Applied()
	require.Equal(t, before, after)
	now, _ := s.Machine.Channel("orders")
	require.Equal(t, info.Version, now.Version)
}

// A viewer sees the event's id and the invalid field, but no values.
func TestADeadLetterNamesItsEventAndTheCauseOfPoison(t *testing.T) {
	s, tokens, _ := guarded(t)
	c := orders()
	c.Types, c.OnInvalid, c.Emitters = []string{"t"}, "poison", []spec.Emitter{hook("billing")}
	c.Schema = spec.RawJSON(`{"pattern":"^[a-z]+$"}`)
	s.Put(c)
	em := s.Own(s.Emitter("orders", "billing"), "n1")
	as := func(role string) string { return "Authorization: Bearer " + tokens[role] }
	var got apitype.SendResult
	body := strings.Replace(batch("a=SECRET", "b=fine", "c=fine"), `"id":"b","source":"/s","type":"t"`, `"id":"b","source":"/s","type":"x"`, 1)
	s.call("POST", ordersPath, body, batchType, as("producer")).ok(&got)
	require.Equal(t, 2, got.Poisoned)
	show := func(i int, role string) (d apitype.DeadLetter) {
		at := event.Position{Index: got.Index, Ordinal: uint32(i)}
		s.call("GET", "/v1/dlq/"+s.Machine.DeadLetterID(em.EmitterRef, at), "", as(role)).ok(&d)
		return d
	}
	for i, kind := range []delivery.Kind{delivery.Poison, delivery.Poison, delivery.Dead} {
		o := outcome(kind, uint64(i+1), s.Now())
		o.Positions = []event.Position{{Index: got.Index, Ordinal: uint32(i)}}
		require.Equal(t, command.OK, s.Report(em, o))
	}
	d := show(0, "all")
	require.Equal(t, "a", d.EventID)
	require.Equal(t, "/s", d.EventSource)
	require.Contains(t, d.Cause, "data: does not satisfy the channel's schema: at the top: 'SECRET' does not match pattern")
	require.Equal(t, "data: does not satisfy the channel's spec; details require the consumer role", show(0, "viewer").Cause)
	require.Equal(t, `type "x" is not among the channel's types`, show(1, "viewer").Cause)
	d = show(2, "all")
	require.Equal(t, "c", d.EventID)
	require.Empty(t, d.Cause, "it is dead, not poison")

	c.Types = nil
	s.Put(c)
	require.Contains(t, show(1, "all").Cause, "violated an earlier version")
}
