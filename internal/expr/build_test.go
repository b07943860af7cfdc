package expr

import (
	"encoding/json"
	"os"
	"regexp"
	"strings"
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"penstock/event"
	"penstock/internal/spec"
)

const anOrder = `{"id":12345678901234567890,"price":1.10,"none":null,"text":"a \"b\"\n<c>\u0001é","customer":{"name":"Ada","mail":"a@b.c"},
	"items":[{"sku":"a","price":2.50},{"sku":"b","price":1e2}],"a/b":1}`

func inputOf(data string) *Input {
	return NewInput(event.Event{ID: "e-1", Source: "/shop", Type: "order.paid", Data: []byte(data), DataKind: event.DataJSON})
}

// transform returns the JSON, or the error of compiling or evaluating.
func transform(expression, data string) string {
	v, err := CompileValue(expression, AnyValue)
	if err != nil {
		return "compile: " + err.Error()
	}
	out, err := v.JSON(inputOf(data), 1<<20)
	if err != nil {
		return err.Error()
	}
	return string(out)
}

func TestAValueIsBuiltAsJSON(t *testing.T) {
	for _, c := range [][2]string{
		{`{"z": data.id, "a": data.price, "n": data.none}`, `{"z":12345678901234567890,"a":1.10,"n":null}`},
		{`[data.price * 2, data.id + 1, 1 / 4, 1 / 3]`, `[2.2,12345678901234567891,0.25,0.3333333333333333]`},
		{`data.items.map(i, i.price)`, `[2.50,1e2]`},
		{`data.items.filter(i, i.price > 50)`, `[{"price":1e2,"sku":"b"}]`},
		{`true ? data.price : 0`, `1.10`},
		{`{"p": data.price}.p + [data.price][0]`, `2.2`},
		{`data.text`, `"a \"b\"\n<c>\u0001é"`},
		{`"Order " + string(data.id) + " is " + event.type`, `"Order 12345678901234567890 is order.paid"`},
		{`[timestamp("2026-01-02T03:04:05Z") + duration("1h"), duration("90s"), b"ab"]`, `["2026-01-02T04:04:05Z","90s","YWI="]`},
		{`has(data.x) ? "y" : null`, `null`},
		{`{data.customer.name: 1}`, `{"Ada":1}`},
		{`{1: "one"}[data["a/b"]]`, `"one"`},

		{`[data.?x.orValue("y"), data.?none.orValue("y"), data.?price.orValue(0)]`, `["y","y",1.10]`},
		{`[data.?x.y.z, data.?x[0].y, data.items[?7].sku, data.?customer.name, data[?"a/b"]]`, `[null,null,null,"Ada",1]`},
		{`data.?x.orValue(data.?y).orValue("z")`, `"z"`},
		{`{?"a": data.?x, "b": data.?x, ?"c": data.?price}`, `{"b":null,"c":1.10}`},
		{`[?data.?x, 1, ?data.?y, ?data.?price]`, `[1,1.10]`},
		{`[has(data.?x.y), has(data.?customer.name), data.?x == null]`, `[false,true,true]`},

		{`["aZé".upperAscii(), "AzÉ".lowerAscii()]`, `["AZé","azÉ"]`},
		{`["héllo".substring(1, 3), "héllo".substring(2), "hé".substring(0, 99), "hé".substring(9, 1)]`, `["él","llo","hé",""]`},
		{`[[1, 2, 3].slice(1, 2), [1].slice(0, 99), [1].slice(9, 0), data.items.slice(1, 2).map(i, i.sku)]`, `[[2],[1],[],["b"]]`},
		{`[1050, 5, -1050, 100000, 100.5, -0.1].map(cents, (cents / 100).toFixed(2))`, `["10.50","0.05","-10.50","1000.00","1.01","0.00"]`},
		{`[data.price.toFixed(3), [data.price][0].toFixed(0), (2 / 3).toFixed(1)]`, `["1.100","1","0.7"]`},
		{`"a-b-c".replace("-", "+")`, `"a+b+c"`},
		{`"a\nb".split("\n")`, `["a","b"]`},
		{`[data.items.map(i, i.sku).join(", "), ["a", "b"].join()]`, `["a, b","ab"]`},
		{`json({"p": data.price}) + json(data.none)`, `"{\"p\":1.10}null"`},
		{`sha256("abc")`, `"ba7816bf8f01cfea414140de5dae2223b00361a396177a9cb410ff61f20015ad"`},
		{`data.customer.merge({"mail": null, "vip": true})`, `{"mail":null,"name":"Ada","vip":true}`},
		{`data.without("/id", "/none", "/text", "/customer/mail", "/items/*/price", "/a~1b", "/not/there")`,
			`{"customer":{"name":"Ada"},"items":[{"sku":"a"},{"sku":"b"}],"price":1.10}`},
		{`[data.items.without("/price"), data.customer.without("/*"), data.customer]`, `[[{"sku":"a"},{"sku":"b"}],{},{"mail":"a@b.c","name":"Ada"}]`},
	} {
		require.Equal(t, c[1], transform(c[0], anOrder), c[0])
	}
}

func TestAValueFailsWithItsPositionAndNothingOfTheEvent(t *testing.T) {
	for _, c := range [][2]string{
		{"{\n  \"a\": data.typo}", `2:12: the field typo is missing or null; if it is optional, write .?typo.orValue(…)`},
		{`data.typo.?a.orValue(1)`, `1:5: the field typo is missing`},
		{`"a" + data.none`, `1:11: the field none is missing or null`},
		{`"a" + data.?x`, `a field is missing or null`},
		{`data.items.map(i, i.typo)`, `the field typo is missing`},
		{`data.items[5]`, `1:11: a field is missing or null`},
		{`data.text - duration("1h")`, `- cannot take this string and duration`},
		{`"n " + data.id`, `1:6: + cannot take this string and number; convert the number with string()`},
		{`{"Ada": 1, data.customer.name: 2}`, `1:1: the map has a key twice`},
		{`{data.id: 1}`, `1:1: a key of a map is not a string`},
		{`[type(data)]`, `1:1: a type cannot be written as JSON`},
		{`data.id.upperAscii()`, `upperAscii cannot take this number`},
		{`data.items.join()`, `join needs a list of strings`},
		{`data.text.substring(-1)`, `substring needs whole numbers`},
		{`data.items.slice(0, -1)`, `slice needs whole numbers`},
		{`data.price.toFixed(19)`, `toFixed needs a whole number from 0 to 18`},
		{`data.text.toFixed(2)`, `toFixed cannot take this string and number`},
		{`"paid: " + (data.id > 0)`, `convert the bool with string()`},
		{`data.text.without("/a")`, `without cannot take this string`},

		{`{"a": 1, "a": 2}`, `compile: 1:10: the map has a key twice`},
		{`data.x.orValue(1)`, `compile: 1:15: orValue needs an optional field`},
		{`data.without("card")`, `compile: 1:14: without takes literal paths`},
		{`data.without(data.x)`, `without takes literal paths`},
		{`data.without()`, `without takes literal paths`},
		{`{text: data.id}`, `compile: 1:2: unknown name text; write a key in quotes, as in {"text": …}`},
		{`data.text.toUpperCase()`, `unknown function toUpperCase; besides the standard functions of CEL, there are join, json, lowerAscii,`},
		{`data.json()`, `write json(x)`},
		{`"a".replace("a")`, `replace cannot take this string and string`},
		{`event.id.?a`, `a string has no fields`},
	} {
		require.Contains(t, transform(c[0], anOrder), c[1], c[0])
	}
	whole, err := CompileValue(`data`, AnyValue)
	require.NoError(t, err)
	_, err = whole.JSON(NewInput(event.Event{}), 100)
	require.EqualError(t, err, "1:1: the event has no data with fields")
}

func TestWithoutAlsoRemovesAFieldThatAProducerMovesIntoAList(t *testing.T) {
	require.Equal(t, `{"customer":[{"n":1},[{}]]}`, transform(`data.without("/customer/mail")`, `{"customer":[{"n":1,"mail":"x"},[{"m\u0061il":"y"}]]}`))
}

func TestAValuePaysForItsSizeBeforeItIsBuilt(t *testing.T) {
	data := `{"s":"` + strings.Repeat("a", 100_000) + `","l":[` + strings.Repeat("1,", 999) + `1]}`
	for expression, want := range map[string]string{
		`data.l.map(i, data)`:                        "the result has more than 1MiB",
		`json(data.l.map(i, data)).size()`:           "costs more than",
		`data.s.replace("a", data.s).size()`:         "costs more than",
		`data.s.replace("", data.s).size()`:          "costs more than",
		`data.l.map(i, data.s).join().size()`:        "costs more than",
		`data.l.map(i, "").join(data.s).size()`:      "costs more than",
		`data.l.map(i, data.l.slice(0, 999)).size()`: "costs more than",
		`data.s.split("").size()`:                    "costs more than",
		`data.l.map(i, data.l).without("/a").size()`: "costs more than",
	} {
		require.Contains(t, transform(expression, data), want, expression)
	}
}

func TestALargeEventCanBeCopiedWithoutOneField(t *testing.T) {
	data := `{"card":1,"l":[` + strings.Repeat("1,", 400_000) + `1]}`
	require.Len(t, transform(`data.without("/card")`, data), len(data)-len(`"card":1,`))
}

func TestTextsTakeStringsNumbersAndBools(t *testing.T) {
	list, err := CompileValue(`["a", data.price, data.id + 1, true]`, TextList)
	require.NoError(t, err)
	texts, err := list.TextList(inputOf(anOrder))
	require.NoError(t, err)
	require.Equal(t, []string{"a", "1.10", "12345678901234567891", "true"}, texts)

	for _, field := range []string{"none", "customer", "typo"} {
		one, err := CompileValue("data."+field, Text)
		require.NoError(t, err)
		_, err = one.Text(inputOf(anOrder))
		require.ErrorContains(t, err, "1:5: ")
	}
	_, err = CompileValue(`"a"`, TextList)
	require.EqualError(t, err, "the result is of type string; want a list of strings")
	_, err = CompileValue(`[1]`, Text)
	require.EqualError(t, err, "the result is of type list; want a string")
}

func TestAPathOfWithoutThatNoSampleHasIsReported(t *testing.T) {
	v, err := CompileValue(`data.without("/customer/mail", "/customer/email", "/card")`, AnyValue)
	require.NoError(t, err)
	require.Equal(t, []string{"/customer/email"}, v.UnusedPaths([]*Input{inputOf(anOrder), inputOf(`{"card":1}`)}))
}

func FuzzAValueIsValidJSONOrAnError(f *testing.F) {
	for _, expression := range []string{
		`{?"a": data.?x, data.text: [data.id / 3]}`, `json(data.without("/items/*/sku")).split("\"").join("é").substring(1, 9)`, `data.merge({"a": b"\xff"})`,
	} {
		f.Add(expression, anOrder)
	}
	f.Fuzz(func(t *testing.T, expression, data string) {
		v, err := CompileValue(expression, AnyValue)
		if err != nil || !json.Valid([]byte(data)) {
			return
		}
		out, err := v.JSON(inputOf(data), 1<<16)
		if err != nil {
			require.Regexp(t, `^\d+:\d+: `, err.Error())
			require.NotContains(t, err.Error(), "a bug in Penstock")
			return
		}
		require.True(t, json.Valid(out), "%s", out)
		require.LessOrEqual(t, len(out), 1<<16)
	})
}

func TestTheExamplesOfTheReferenceHaveTheirValues(t *testing.T) {
	page, err := os.ReadFile("../../docs/reference/expressions.md")
	require.NoError(t, err)
	_, table, _ := strings.Cut(string(page), "| Expression | Value |\n|---|---|\n")
	table, _, _ = strings.Cut(table, "\n\n")
	require.NotEmpty(t, table)
	code := regexp.MustCompile("`([^`]+)`")
	for line := range strings.Lines(table) {
		cells := code.FindAllStringSubmatch(line, -1)
		for i := range len(cells) / 2 {
			require.Equal(t, cells[len(cells)/2+i][1], transform(cells[i][1], "{}"))
		}
	}
}

func TestWorkIsPaidForAlsoIfItFailsOrCopiesNothing(t *testing.T) {
	data := `{"s":"` + strings.Repeat("a", 100_000) + `","l":[` + strings.Repeat("1,", 199) + `1]}`
	for _, expression := range []string{
		`data.l.exists(i, json([data.s, int]) == "") || true`,
		`data.l.exists(i, json({"a": data.s, i: 1}) == "") || true`,
		`data.l.exists(i, {i: 1, data.s: 1}.merge({}).size() == 0) || true`,
		`data.l.all(i, {}.without(` + strings.Repeat(`"/a",`, 600) + `"/a").size() == 0)`,
	} {
		f, err := Compile(spec.Selection{Filter: expression})
		require.NoError(t, err)
		assert.Contains(t, f.Match(inputOf(data)).Reason, "costs more than", "%.70s", expression)
	}
}

func TestALongExpressionIsRejectedBeforeItIsRead(t *testing.T) {
	expression := strings.Repeat("1,", 20_000)
	var err error
	require.Less(t, allocated(func() { _, err = CompileValue(expression, AnyValue) }), uint64(len(expression)))
	require.EqualError(t, err, "the expression has 40000 bytes, more than 4096")
}
