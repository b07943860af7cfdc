package intake

import (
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

func TestKeyFromDerivesAKeyOrRefuses(t *testing.T) {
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

		encoded, err := event.EncodeRequest(nil, event.RequestHeader{}, event.HashKey{}, checked, poison)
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
