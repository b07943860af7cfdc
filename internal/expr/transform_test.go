package expr

import (
	"encoding/json"
	"strings"
	"testing"
	"unsafe"

	"github.com/stretchr/testify/require"

	"penstock/event"
	"penstock/internal/fields"
	"penstock/internal/spec"
)

func eventWithValue(t *testing.T, value any) event.Event {
	data, err := json.Marshal(map[string]any{"v": value})
	require.NoError(t, err)
	return event.Event{ID: "a", Source: "/s", Type: "t", DataSchema: "urn:a", DataContentType: "application/x+json", DataKind: event.DataJSON, Data: data}
}

func outputOf(e *spec.Emitter, original event.Event) (Output, error) {
	return NewTransform(e.Transformation()).Apply(NewInput(original))
}

func TestATransformChangesOnlyTheDataAndItsDescription(t *testing.T) {
	original := eventWithValue(t, 7)
	out, err := outputOf(&spec.Emitter{Transform: `[data.v]`, Webhook: &spec.Webhook{Path: `["n", data.v]`, HeaderFrom: map[string]string{"X-N": "data.v"}}}, original)
	require.NoError(t, err)
	want := original
	want.Data, want.DataSchema, want.DataContentType = []byte("[7]"), "", "application/json"
	require.Equal(t, Output{Event: want, Path: "/n/7", Headers: map[string]string{"X-N": "7"}}, out)

	for _, e := range []spec.Emitter{{}, {Webhook: &spec.Webhook{Path: `["n"]`}}} {
		out, err = outputOf(&e, original)
		require.NoError(t, err)
		require.Equal(t, original, out.Event)
	}
}

func TestAPathSegmentIsEncodedOrFails(t *testing.T) {
	e := &spec.Emitter{Webhook: &spec.Webhook{Path: `["a", data.v]`}}
	out, err := outputOf(e, eventWithValue(t, "//b@c:1?d=e#f %2e+ä"))
	require.NoError(t, err)
	require.Equal(t, "/a/%2F%2Fb%40c%3A1%3Fd%3De%23f%20%252e%2B%C3%A4", out.Path)

	for _, value := range []any{"", ".", "..", "/", "hush/../b", `hush\..`, "..;hush", "hush\n", strings.Repeat("hush ", 400), nil, []int{1}} {
		_, err := outputOf(e, eventWithValue(t, value))
		require.ErrorContains(t, err, "webhook.path: 1:", "%q", value)
		require.NotContains(t, err.Error(), "hush")
	}
	_, err = outputOf(&spec.Emitter{Webhook: &spec.Webhook{Path: "data.v"}}, eventWithValue(t, []int{}))
	require.ErrorContains(t, err, "no segment")
}

func TestAHeaderValueWithALineBreakOrTooManyBytesFails(t *testing.T) {
	for _, value := range []any{"hush\r\nHost: b", "hush\x00", strings.Repeat("hush", 257), nil} {
		_, err := outputOf(&spec.Emitter{Webhook: &spec.Webhook{HeaderFrom: map[string]string{"X-V": "data.v"}}}, eventWithValue(t, value))
		require.ErrorContains(t, err, "webhook.header_from[X-V]: 1:", "%q", value)
		require.NotContains(t, err.Error(), "hush")
	}
}

func TestAResultMayBeOnlySoMuchLargerThanItsEvent(t *testing.T) {
	large := eventWithValue(t, strings.Repeat("x", MaxGrowth+100))
	_, err := outputOf(&spec.Emitter{Transform: `{"wrapped": data}`}, large)
	require.NoError(t, err)
	_, err = outputOf(&spec.Emitter{Transform: `[data, data]`}, large)
	require.ErrorContains(t, err, "the result has more than")
}

func TestOnlyAQueueLeavesMessagesAsTheyAre(t *testing.T) {
	message := eventWithValue(t, 1)
	message.SetOwn(event.ExtensionSender, "somebody")
	out, err := outputOf(&spec.Emitter{Transform: "2", Queue: &spec.Queue{}}, message)
	require.NoError(t, err)
	require.Equal(t, message, out.Event)
	out, err = outputOf(&spec.Emitter{Transform: "2"}, message)
	require.NoError(t, err)
	require.Equal(t, "2", string(out.Event.Data))
}

func TestValidationNamesEachExpressionThatDoesNotCompile(t *testing.T) {
	err := Validate(&spec.Channel{Emitters: []spec.Emitter{
		{Name: "e", Transform: "{", Webhook: &spec.Webhook{Path: `"a"`, HeaderFrom: map[string]string{"X-V": "[1]"}}},
	}})
	for _, key := range []string{"transform", "webhook.path", "webhook.header_from[X-V]"} {
		require.ErrorContains(t, err, "emitters[e]."+key+": ")
	}
}

func TestAVerdictCostsWhatItsFilterAndItsTransformCost(t *testing.T) {
	in := NewInput(eventWithValue(t, strings.Repeat("x", 500_000)))
	costOf := func(expression string) uint64 {
		return NewTransform(spec.Transform{Data: expression}).Check(in, Result{Verdict: Match, Cost: 7}).Cost
	}
	require.InDelta(t, 500_000/searchedPerUnit, costOf(`data.v.lowerAscii()`), 100)
	require.EqualValues(t, 7+MaxCost, costOf(`data.v.lowerAscii().upperAscii().lowerAscii()`))
	require.EqualValues(t, 7, costOf(`1`))
}

func TestAHeaderDoesNotKeepTheTextThatItWasCutFrom(t *testing.T) {
	in := NewInput(eventWithValue(t, strings.Repeat("a", 1000)))
	out, err := NewTransform(spec.Transform{Headers: map[string]string{"X-N": "data.v.substring(0, 3)"}}).Apply(in)
	require.NoError(t, err)
	require.NotSame(t, unsafe.StringData(in.data.(*fields.Object).Map()["v"].(string)), unsafe.StringData(out.Headers["X-N"]))
}

func TestOnlyTheAuthorOfAPathCanEndItWithASlash(t *testing.T) {
	pathOf := func(expression string, value any) (string, error) {
		out, err := outputOf(&spec.Emitter{Webhook: &spec.Webhook{Path: expression}}, eventWithValue(t, value))
		return out.Path, err
	}

	for _, expression := range []string{`["a", data.v, ""]`, `["a"] + [data.v, ""]`, `data.v == 7 ? ["a", 7, ""] : ["b", ""]`} {
		path, err := pathOf(expression, 7)
		require.NoError(t, err, expression)
		require.Equal(t, "/a/7/", path, expression)
	}

	for expression, value := range map[string]any{
		`["a", data.v, ""]`:                       "",
		`["a", data.v]`:                           "",
		`["a", data.?none.orValue("")]`:           1,
		`["a", "", data.v]`:                       1,
		`["a"] + data.v`:                          []string{""},
		`data.v + [""]`:                           []string{},
		`data.v == 1 ? ["b", ""] : ["a", data.v]`: "",
	} {
		_, err := pathOf(expression, value)
		require.ErrorContains(t, err, "segment", expression)
	}
}
