package intake

import (
	"context"
	"fmt"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"

	"penstock/event"
	"penstock/fsm"
	"penstock/internal/spec"
)

func record(data string) event.Event {
	return event.Event{ID: "1", Source: "/s", Type: "t", DataContentType: "application/json", Data: []byte(data), DataKind: event.DataJSON}
}

func TestASchemaIsCompiledOncePerVersionOfTheSpec(t *testing.T) {
	var c Checker
	ch := fsm.ChannelInfo{Version: 1, Spec: spec.Channel{Schema: spec.RawJSON(`{"type":"array"}`)}}
	first, err := c.schemas.of(ch)
	require.NoError(t, err)
	again, _ := c.schemas.of(ch)
	require.Same(t, first[""], again[""])
	ch.Version++
	next, _ := c.schemas.of(ch)
	require.NotSame(t, first[""], next[""])
	require.Len(t, c.schemas.mu.byChannel, 1)
	c.Forget(func(uint64) bool { return false })
	require.Empty(t, c.schemas.mu.byChannel)
}

func TestKeyFromDerivesAKeyOrFails(t *testing.T) {
	ch := fsm.ChannelInfo{Spec: spec.Channel{Order: spec.OrderKey, OnMissingKey: spec.MissingKeyReject, KeyFrom: []string{"/a", "/b"}}}
	own, subject, full := record(`{}`), record(`{}`), record(`{"a":1,"b":2}`)
	own.SetKey("mine")
	subject.Subject = "s"
	for i := range event.MaxExtensions {
		full.Extensions = append(full.Extensions, event.Extension{Name: fmt.Sprintf("x%02d", i)})
	}
	events := []event.Event{record(`{"a":"x","b":7}`), own, record(`{"a":"\n","b":7}`)}
	checked, _, err := new(Checker).Check(t.Context(), ch, events, FollowSpec)
	require.NoError(t, err)
	require.Equal(t, "x/7", checked[0].OrderKey())
	require.Equal(t, "mine", checked[1].OrderKey())
	require.Regexp(t, `^[0-9a-f]{32}$`, checked[2].OrderKey())
	require.Empty(t, events[0].OrderKey(), "a check under a newer spec must not see this key")

	for want, e := range map[string]event.Event{
		"/a is missing": subject, "/a is empty": record(`{"a":""}`), "/a is not a string": record(`{"a":null}`), "already has 64": full,
	} {
		_, _, err := new(Checker).Check(t.Context(), ch, []event.Event{own, e}, FollowSpec)
		require.ErrorContains(t, err, "event 1: key: ")
		require.ErrorContains(t, err, want)
	}
}

func TestAnUnusableRecordIsPoisonWithItsRawBytes(t *testing.T) {
	ch := fsm.ChannelInfo{Spec: spec.Channel{Semantics: spec.ExactlyOnce, OnInvalid: "reject", Schema: spec.RawJSON(`{"type":"object"}`)}}
	for want, spoil := range map[string]func(*event.Event){
		"line 1":            func(e *event.Event) { e.Data = []byte("{\xff\x00") },
		"limit of 100":      func(e *event.Event) { e.Data = []byte(strings.Repeat("1", 101)) },
		"control character": func(e *event.Event) { e.ID = "a\nb" },
		"type: is required": func(e *event.Event) { e.Type = "" },
		"attribute name":    func(e *event.Event) { e.Extensions = []event.Extension{{Name: "\x00\xff"}} },
		"schema":            func(e *event.Event) { e.Data = []byte("[]") },
		"producer's id":     func(e *event.Event) { e.ServerID = true },
	} {
		r, lim := record(`{}`), event.Limits{EventBytes: 100}
		events := []event.Event{event.FromRecord(r, lim)}
		spoil(&r)
		checked, poison, err := new(Checker).Check(t.Context(), ch, append(events, event.FromRecord(r, lim)), KeepInvalid)
		require.NoError(t, err)
		require.Equal(t, []bool{false, true}, poison, want)

		encoded, err := event.EncodeRequest(nil, event.RequestHeader{}, event.HashKey{}, checked, poison, nil)
		require.NoError(t, err)
		request, err := event.DecodeRequest(encoded)
		require.NoError(t, err)
		stored, err := request.Events()
		require.NoError(t, err)
		require.Equal(t, r.Data, stored[1].Data)
		cause, err := new(Checker).Cause(t.Context(), ch, stored[1])
		require.NoError(t, err)
		require.ErrorContains(t, cause, want)
	}
}

func TestPlainChannelsAreCheckedWithoutAllocations(t *testing.T) {
	c, events := new(Checker), []event.Event{record(`{}`)}
	require.Zero(t, testing.AllocsPerRun(10, func() { _, _, _ = c.Check(t.Context(), fsm.ChannelInfo{}, events, FollowSpec) }))
}

func TestAProducersInvalidEventIsRejectedOrKeptAsItsChannelSays(t *testing.T) {
	const valid, kept = "", "kept"
	serverID := func(e *event.Event) { e.ServerID = true }
	otherType := func(e *event.Event) { e.Type = "t2" }
	newSchema := func(e *event.Event) { e.DataSchema = "urn:v:3" }
	noFields := func(e *event.Event) { e.ServerID, e.DataContentType, e.DataKind = true, "image/png", event.DataBinary }
	types, idFrom := []string{"t"}, []string{"/id"}
	schemas := map[string]spec.RawJSON{"urn:v:1": spec.RawJSON(`{}`), "urn:v:2": spec.RawJSON(`{"type":"array"}`)}

	for name, c := range map[string]struct {
		spec  spec.Channel
		spoil func(*event.Event)
		want  string // or the field of the rejection
	}{
		"another type":                {spec.Channel{Types: types}, otherType, "type"},
		"another type, poison":        {spec.Channel{Types: types, OnInvalid: "poison"}, otherType, kept},
		"another type, exactly once":  {spec.Channel{Types: types, OnInvalid: "poison", Semantics: spec.ExactlyOnce}, otherType, kept},
		"no id":                       {spec.Channel{Semantics: spec.AtLeastOnce}, serverID, valid},
		"no id, at most once":         {spec.Channel{Semantics: spec.AtMostOnce}, serverID, valid},
		"no id, exactly once":         {spec.Channel{OnInvalid: "poison", Semantics: spec.ExactlyOnce}, serverID, "id"},
		"no id to derive":             {spec.Channel{IDFrom: idFrom}, serverID, "id"},
		"no id to derive, poison":     {spec.Channel{IDFrom: idFrom, OnInvalid: "poison"}, serverID, kept},
		"none to derive exactly once": {spec.Channel{IDFrom: idFrom, OnInvalid: "poison", Semantics: spec.ExactlyOnce}, serverID, "id"},
		"no fields for an id":         {spec.Channel{IDFrom: idFrom}, noFields, "data"},
		"no fields, exactly once":     {spec.Channel{IDFrom: idFrom, OnInvalid: "poison", Semantics: spec.ExactlyOnce}, noFields, "id"},
		"no fields for a schema":      {spec.Channel{Schema: spec.RawJSON(`{}`)}, noFields, "data"},
		"an unknown schema":           {spec.Channel{Schemas: schemas}, newSchema, kept},
		"an unknown schema and type":  {spec.Channel{Schemas: schemas, Types: types}, func(e *event.Event) { newSchema(e); otherType(e) }, "type"},
		"an unknown schema and no id": {spec.Channel{Schemas: schemas, Semantics: spec.ExactlyOnce}, func(e *event.Event) { newSchema(e); serverID(e) }, "id"},
		"its own schema":              {spec.Channel{Schemas: schemas}, func(e *event.Event) { e.DataSchema = "urn:v:1" }, valid},
		"against its own schema":      {spec.Channel{Schemas: schemas}, func(e *event.Event) { e.DataSchema = "urn:v:2" }, "data"},
		"against the unnamed schema":  {spec.Channel{Schemas: schemas, Schema: spec.RawJSON(`{"type":"object"}`)}, func(e *event.Event) { e.Data = []byte("1") }, "data"},
		"no key":                      {spec.Channel{Order: spec.OrderKey, OnMissingKey: spec.MissingKeyReject}, func(e *event.Event) { e.Subject = "" }, "key"},
		"no key to derive, unordered": {spec.Channel{Order: spec.OrderKey, OnMissingKey: spec.MissingKeyUnordered, KeyFrom: idFrom}, serverID, valid},
	} {
		good := record(`{}`)
		good.Subject = "s"
		events := []event.Event{good, good, good, good}
		c.spoil(&events[1])
		c.spoil(&events[3])

		checked, poison, err := new(Checker).Check(t.Context(), fsm.ChannelInfo{Spec: c.spec}, events, FollowSpec)
		switch c.want {
		case valid:
			require.Equal(t, events, checked, name)
			require.Nil(t, poison, name)
			require.NoError(t, err, name)
		case kept:
			require.Equal(t, events, checked, name)
			require.Equal(t, []bool{false, true, false, true}, poison, name)
			require.NoError(t, err, name)
		default:
			require.ErrorContains(t, err, "event 1: "+c.want+": ", name)
		}
	}
}

func TestIDFromReplacesOnlyTheServersIDsAlsoOfPoison(t *testing.T) {
	ch := fsm.ChannelInfo{Spec: spec.Channel{Semantics: spec.ExactlyOnce, OnInvalid: "poison", IDFrom: []string{"/id"}, Types: []string{"t"}}}
	own := record(`{"id":"x"}`)
	made := own
	made.ServerID = true
	invalid := made
	invalid.Type = "other"
	events := []event.Event{own, made, invalid}

	checked, poison, err := new(Checker).Check(t.Context(), ch, events, FollowSpec)
	require.NoError(t, err)
	require.Equal(t, []bool{false, false, true}, poison)
	require.Equal(t, []event.Event{own, made, invalid}, events, "a check under a newer spec must not see these ids")
	require.Equal(t, own, checked[0])

	id, err := spec.DeriveID(map[string]any{"id": "x"}, ch.Spec.IDFrom)
	require.NoError(t, err)
	for _, e := range checked[1:] {
		require.Equal(t, id, e.ID)
		require.False(t, e.ServerID)
	}
}

func TestIDFromLeavesAMessageToAQueueAlone(t *testing.T) {
	message := record(`{"id":"x"}`)
	message.ServerID = true
	message.SetOwn(event.ExtensionQueue, "q")
	checked, _, err := new(Checker).Check(t.Context(), fsm.ChannelInfo{Spec: spec.Channel{IDFrom: []string{"/id"}}}, []event.Event{message}, FollowSpec)
	require.NoError(t, err)
	require.Equal(t, message, checked[0])
}

func TestEachVersionOfEachChannelIsCheckedByItsOwnSchema(t *testing.T) {
	var c Checker
	for _, step := range []struct {
		index, version uint64
		kind           string
	}{{1, 5, "array"}, {2, 5, "object"}, {1, 6, "object"}, {1, 5, "array"}} {
		ch := fsm.ChannelInfo{Index: step.index, Version: step.version, Spec: spec.Channel{Schema: spec.RawJSON(`{"type":"` + step.kind + `"}`)}}
		_, _, err := c.Check(t.Context(), ch, []event.Event{record(`{}`)}, FollowSpec)
		require.Equal(t, step.kind == "object", err == nil, "%+v: %v", step, err)
	}
}

func TestAnEventThatCannotBeCheckedIsNeitherValidNorPoison(t *testing.T) {
	events, broken := []event.Event{record(`{}`)}, spec.RawJSON(`{"type":7}`)

	for _, c := range []spec.Channel{{Schema: broken}, {Schema: spec.RawJSON(`{}`), Schemas: map[string]spec.RawJSON{"urn:v:1": broken}}} {
		_, _, err := new(Checker).Check(t.Context(), fsm.ChannelInfo{Spec: c}, events, KeepInvalid)
		require.ErrorIs(t, err, ErrSchema)
		_, err = new(Checker).Cause(t.Context(), fsm.ChannelInfo{Spec: c}, events[0])
		require.ErrorIs(t, err, ErrSchema)
	}

	ended, cancel := context.WithCancel(t.Context())
	cancel()
	for _, c := range []spec.Channel{{}, {Schema: spec.RawJSON(`{}`)}} {
		_, _, err := new(Checker).Check(ended, fsm.ChannelInfo{Spec: c}, events, KeepInvalid)
		require.Error(t, err)
	}
}
