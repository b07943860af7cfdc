package filter

import (
	"strings"
	"testing"

	"github.com/stretchr/testify/require"

	"penstock/event"
	"penstock/internal/spec"
)

func order(data string) event.Event {
	return event.Event{
		ID: "1", Source: "/shop", Type: "order.placed", Time: "2026-01-02T03:04:05Z", DataKind: event.DataJSON, Data: []byte(data),
		Extensions: []event.Extension{{Name: "tier", Value: "2", Kind: event.ExtensionInteger}},
	}
}

func verdictOf(t *testing.T, s spec.Selection, e event.Event) Verdict {
	t.Helper()
	f, err := Compile(s)
	require.NoError(t, err)
	v, _ := f.Match(NewInput(e))
	return v
}

func TestTypesMatchExactlyOrByPrefix(t *testing.T) {
	for typ, want := range map[string]Verdict{
		"order.placed": Match, "order.line.added": Match, "ping": Match,
		"order": NoMatch, "orders.placed": NoMatch, "ping.x": NoMatch, "Order.placed": NoMatch,
	} {
		require.Equal(t, want, verdictOf(t, spec.Selection{Types: []string{"order.*", "ping"}}, event.Event{Type: typ}), typ)
	}
	require.Equal(t, NoMatch, verdictOf(t, spec.Selection{Types: []string{"ping"}, Filter: "true"}, order(`{}`)))
	require.Equal(t, NoMatch, verdictOf(t, spec.Selection{Draining: true}, order(`{}`)))
}

func TestExpressionsSeeAttributesAndData(t *testing.T) {
	e := order(`{"amount":100.5,"count":2,"id":9007199254740993,"items":[{"sku":"a"}],"tags":[1,2],"gift":true,"note":null}`)
	for text, want := range map[string]Verdict{
		`event.type == "order.placed" && event.source.startsWith("/") && event.subject == ""`: Match,

		`timestamp(event.time).getFullYear() == 2026`: Match,
		`event.extensions.tier == "2"`:                Match,
		`has(event.extensions.region)`:                NoMatch,
		`data.amount > 100 && data.count == 2.0`:      Match,
		`data.count in [1, 2] && 2 in data.tags`:      Match,
		`data.id == 9007199254740993`:                 Match,
		`data.id == 9007199254740992`:                 NoMatch,
		`data.items.exists(i, i.sku.matches("^a$"))`:  Match,
		`data.gift`:                     Match,
		`data.note == null`:             Match,
		`data.absent != 1`:              Failed,
		`data.absent == 1 || data.gift`: Match,
		`data.items`:                    Failed,
	} {
		require.Equal(t, want, verdictOf(t, spec.Selection{Filter: text}, e), text)
	}
	e.DataKind = event.DataBinary
	require.Equal(t, Failed, verdictOf(t, spec.Selection{Filter: `data.gift`}, e))
}

func TestEvaluationStopsAtTheCostLimit(t *testing.T) {
	cubic := spec.Selection{Filter: `data.all(a, data.all(b, data.all(c, a + b + c > 0)))`}
	require.Equal(t, Match, verdictOf(t, cubic, order(`[1,1]`)))
	require.Equal(t, TooCostly, verdictOf(t, cubic, order(`[`+strings.Repeat("1,", 5000)+`1]`)))
}

func TestBadExpressionsAreRefusedWithTheirPosition(t *testing.T) {
	for text, want := range map[string]string{
		`data.a ==`:                     "emitters[e].filter: 1:10: Syntax error",
		`event.typ == "a"`:              "1:6: undeclared reference",
		`type == "a"`:                   "such as event.type",
		`now() > timestamp(event.time)`: "undeclared reference to 'now'",
		`event.type`:                    "want true or false",
		`event.id.matches("(")`:         "invalid matches argument",
		`event.id.matches("x{1000}")`:   "500",
		`data.a.matches(data.b)`:        "must be a literal",
		`matches(data.a, data.b)`:       "must be a literal",
	} {
		require.ErrorContains(t, Validate(&spec.Channel{Emitters: []spec.Emitter{{Name: "e", Filter: text}}}), want, text)
	}
}

func TestCallsAreChargedForTheSizeOfTheData(t *testing.T) {
	e := order(`{"text":"` + strings.Repeat("x", 100_000) + `","list":[` + strings.Repeat("1,", 500) + `1]}`)
	for text, want := range map[string]Verdict{
		`data.list.exists(i, i + 1 in data.list)`:     TooCostly,
		`data.list.exists(i, size(data.text) == i)`:   TooCostly,
		`data.list.all(i, [data] == [data])`:          TooCostly,
		`1 in data.list.map(i, i) && data.text != ""`: Match,
	} {
		require.Equal(t, want, verdictOf(t, spec.Selection{Filter: text}, e), text)
	}
}

// The library would parse a number again at each use, and charge nothing for its length.
func TestALongNumberIsParsedOnce(t *testing.T) {
	long := "1." + strings.Repeat("0", 1000)
	data, _ := NewInput(order(`{"a":[` + long + `]}`)).parsedData()
	require.Equal(t, map[string]any{"a": []any{1.0}}, data)
	require.Equal(t, Match, verdictOf(t, spec.Selection{Filter: `data > 1000`}, order(`1e999`)))
}
