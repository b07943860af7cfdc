package search

import (
	"encoding/json"
	"math/rand/v2"
	"strconv"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"

	"penstock/event"
	"penstock/internal/fields"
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
		require.Equal(t, c.want, f.matches(e), "%s in %s", c.term, c.data)
	}
}

func TestAnEventWithoutTheValueIsNotParsed(t *testing.T) {
	p, e := &page{query: Query{Field: Field{Path: "order", Value: "4711"}}}, withJSON(`{"order":17,"items":[1,2,3]}`)
	ctx := t.Context()
	require.Zero(t, testing.AllocsPerRun(10, func() { _, _ = p.matchData(ctx, e) }))
}

var orderWithItems = `{"order":17,"items":[` + strings.Repeat(`{"sku":"KOLA-17","title":"a box of things","quantity":3},`, 16) + `{}]}`

func TestAnEventWithTheValueElsewhereIsNotDecoded(t *testing.T) {
	f, e := Field{Path: "items.quantity", Value: "7"}, withJSON(orderWithItems)
	require.Zero(t, testing.AllocsPerRun(10, func() { f.matches(e) }))
}

func BenchmarkFieldWithACommonValue(b *testing.B) {
	f, e := Field{Path: "items.quantity", Value: "7"}, withJSON(orderWithItems)

	b.SetBytes(int64(len(e.Data)))
	b.ReportAllocs()
	for b.Loop() {
		f.matches(e)
	}
}

// foundInDecoded is the reference for Field.matches, on the types of encoding/json.
func foundInDecoded(v any, path, value string) bool {
	switch v := v.(type) {
	case []any:
		for _, item := range v {
			if foundInDecoded(item, path, value) {
				return true
			}
		}
	case map[string]any:
		for end := 1; end <= len(path); end++ {
			if end < len(path) && path[end] != '.' {
				continue
			}
			if child, ok := v[path[:end]]; ok && foundInDecoded(child, strings.TrimPrefix(path[end:], "."), value) {
				return true
			}
		}
	case string:
		return path == "" && v == value
	case json.Number:
		return path == "" && trimFraction(string(v)) == trimFraction(value)
	case bool:
		return path == "" && strconv.FormatBool(v) == value
	case nil:
		return path == "" && value == "null"
	}
	return false
}

func pick(random *rand.Rand, choices ...string) string { return choices[random.IntN(len(choices))] }

// randomJSON uses so few names that they often repeat and match.
func randomJSON(random *rand.Rand, depth int) string {
	if depth == 0 || random.IntN(4) == 0 {
		return pick(random, `1`, `1.0`, `10`, `1.50`, `1e0`, `"1"`, `"\u0031"`, `"1.0"`, `""`, `"ü"`, `"\u00fc"`, `"\ud83d"`, `true`, `null`)
	}

	parts := make([]string, random.IntN(5))
	for i := range parts {
		parts[i] = randomJSON(random, depth-1)
	}
	if random.IntN(4) == 0 {
		return "[" + strings.Join(parts, " ,") + "]"
	}

	for i := range parts {
		parts[i] = pick(random, `"a"`, `"a"`, `"\u0061"`, `"b"`, `"a.b"`, `"a."`, `""`, `"data"`, `"d\u0061ta"`, `"data.a"`) + ": " + parts[i]
	}
	return " {" + strings.Join(parts, ",") + "}"
}

func TestAFieldMatchesAsInTheDecodedData(t *testing.T) {
	random := rand.New(rand.NewPCG(1, 2))
	matched := 0
	for range 100_000 {
		e := withJSON(randomJSON(random, 3))
		f := Field{
			Path:  pick(random, "a", "b", "a.b", "a.a", "a.", "a..b", ".a", "a.b.a", "data", "data.", "data.a", "data.a.b", "database"),
			Value: pick(random, "1", "1.0", "1.5", "10", "1e0", "", "ü", "true", "null"),
		}

		doc, err := fields.Of(e)
		want := err == nil && (foundInDecoded(doc, f.Path, f.Value) || foundInDecoded(map[string]any{"data": doc}, f.Path, f.Value))
		require.Equal(t, want, f.matches(e), "%+v in %s", f, e.Data)
		if want {
			matched++
		}
	}
	require.Greater(t, matched, 1000)
}
