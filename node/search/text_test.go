package search

import (
	"strings"
	"testing"

	"github.com/stretchr/testify/require"

	"penstock/event"
)

func withJSON(data string) *event.Event {
	return &event.Event{ID: "019b-4711-aa", DataKind: event.DataJSON, Data: []byte(data)}
}

func TestAWordIsFoundWholeAndThroughEscapes(t *testing.T) {
	for _, c := range []struct {
		word, data string
		want       bool
	}{
		{"4711", `{"order":4711}`, true}, {"4711", `{"a":14711,"b":"order-4711"}`, true}, {"4711", `{"a":14711,"b":47110}`, false},
		{"4711", `"line\n4711"`, true}, {"Müller", `"M\u00fcller"`, true}, {"a/b", `"a\/b"`, true}, {"😀", `"\ud83d\ude00"`, true},
		{"u00fc", `"\u00fc"`, false}, {"u00fc", `"\\u00fc"`, true}, {"x", `"\ud83d x"`, true}, {"東京", `"東京都"`, true},
		{"019b-4711-aa", `{}`, true}, {"019b", `{}`, false},
	} {
		require.Equal(t, c.want, hasWord(withJSON(c.data), c.word), "%s in %s", c.word, c.data)
	}

	require.True(t, hasWord(&event.Event{ID: "order-17/0"}, "order-17"), "an Idempotency-Key")
	require.True(t, hasWord(&event.Event{DataKind: event.DataBinary, DataContentType: "text/plain", Data: []byte(`C:\new 17`)}, "new"))
}

func TestAFieldMatchesNumbersAndStringsAtItsPath(t *testing.T) {
	for _, c := range []struct {
		term, data string
		want       bool
	}{
		{"order=4711", `{"order":4711}`, true}, {"order=4711", `{"order":"4711"}`, true}, {"order=4711", `{"order":4711.0}`, true},
		{"order=4711", `{"order":"\u0034711"}`, true}, {"order=4711", `{"order":47110}`, false}, {"order=4711", `{"x":4711,"order":1}`, false},
		{"order=4711", `{"a":{"order":4711}}`, false}, {"a.order=4711", `{"a":{"order":4711}}`, true}, {"a.b=1", `{"a.b":1}`, true},
		{"data.order=1", `{"order":1}`, true}, {"data.order=1", `{"data":{"order":1}}`, true}, {"items.sku=x", `{"items":[{"sku":"y"},{"sku":"x"}]}`, true},
		{"price=12.50", `{"price":12.5}`, true}, {"v=1.10", `{"v":"1.1"}`, false}, {"paid=true", `{"paid":true}`, true}, {"n=10", `{"n":1}`, false},
		{"id=9007199254740993", `{"id":9007199254740992,"x":9007199254740993}`, false},
	} {
		path, value, _ := strings.Cut(c.term, "=")
		f, e := Field{Path: path, Value: value}, withJSON(c.data)
		require.Equal(t, c.want, f.mayMatch(e) && f.matches(e), "%s in %s", c.term, c.data)
	}
}

func TestAnEventWithoutTheValueIsNotParsed(t *testing.T) {
	p, e := &page{query: Query{Field: Field{Path: "order", Value: "4711"}}}, withJSON(`{"order":17,"items":[1,2,3]}`)
	ctx := t.Context()
	require.Zero(t, testing.AllocsPerRun(10, func() { _, _ = p.matchData(ctx, e) }))
}
