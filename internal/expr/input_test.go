package expr

import (
	"fmt"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"

	"penstock/event"
	"penstock/internal/fields"
	"penstock/internal/spec"
)

// fullyDecoded returns an Input whose data encoding/json has decoded as a whole, or nil if that fails.
func fullyDecoded(e event.Event) *Input {
	data, err := fields.Of(&e)
	if err != nil {
		return nil
	}
	return &Input{event: e, parsed: true, data: data}
}

func FuzzDecodingOnlyTheFieldsThatAreReadChangesNoResult(f *testing.F) {
	wide := `{"a":{"b":1}`
	for i := range 40 {
		wide += fmt.Sprintf(`,"k%d":%d`, i%39, i)
	}
	documents := []string{
		sampleData,
		wide + "}",
		` { "a" : { "b" : [ 1 , { "c" : null } , [ ] ] , "c" : { } } , "n" : -0.5e3 } `,
		`{"a":{"b":1},"a":{"c":2,"c":{"d":"x"}},"n":null}`,
		`{"\u0061":{"b\"":"\ud800\n","b":true},"":{"":""},"n":1e99999}`,
		"{\"a\":{\"b\":\"\xff\"},\"\xfe\":1}",
		`[{"a":1}]`, `"a"`, `null`, `{}`, `{"a":1} trailing`, `{"a":`,
	}
	expressions := []string{
		`data`, `data.a`, `data.a.b`, `data.n + 1`, `data.a.c.d == "x"`, `data["a"]["b"][1].c == null`, `data[1]`, `data.k0 + data.k38`,
		`has(data.a.b) && !has(data.a.z)`, `data.?a.?z.orValue(data.a)`, `data.?n.x`, `data.?z.orValue(data.a).b`, `[?data.?a, data.m]`,
		`size(data.a) + size(data)`, `"b" in data.a`, `data.all(k, data[k] != data.a)`, `data.a == data.m`, `type(data.a) == map`,
		`(has(data.a) ? data.a : data.m).b`, `{"x": data.a, "y": data.deep.l[0]}`, `data.without("a.b")`, `json(data.a)`, `data.a + 1`,
		`data.deep.l.exists(x, x.n == data.m.b)`, `data[""][""]`,
	}
	for i, expression := range expressions {
		for _, document := range documents {
			f.Add(expressions[(i+7)%len(expressions)], expression, document)
		}
	}

	// Two expressions share each Input, because a result must not depend on what an earlier filter has decoded.
	f.Fuzz(func(t *testing.T, first, second, document string) {
		e := order(document)
		lazy, full := NewInput(e), fullyDecoded(e)
		if full == nil {
			_, err := lazy.parsedData()
			require.Error(t, err)
			return
		}

		for _, text := range []string{first, second} {
			if text == "" || len(text) > spec.MaxFilterBytes {
				continue
			}

			if filter, err := Compile(spec.Selection{Filter: text}); err == nil {
				require.Equal(t, filter.Match(full), filter.Match(lazy), text)
			}

			transform := NewTransform(spec.Transform{Data: text})
			want, wantErr := transform.Apply(full)
			got, gotErr := transform.Apply(lazy)
			require.Equal(t, fmt.Sprint(wantErr), fmt.Sprint(gotErr), text)
			require.Equal(t, string(want.Event.Data), string(got.Event.Data), text)
			require.Equal(t, full.valuesCost, lazy.valuesCost, text)
		}
	})
}

func TestAFilterDecodesOnlyTheFieldsThatItReads(t *testing.T) {
	filter, err := Compile(spec.Selection{Filter: `data.customer.country == "DE"`})
	require.NoError(t, err)
	e := order(`{"customer":{"country":"DE","history":[` + strings.Repeat(`{"sku":"a","n":1},`, 1000) + `{}]}}`)

	allocations := testing.AllocsPerRun(3, func() { require.Equal(t, Match, filter.Match(NewInput(e)).Verdict) })
	require.Less(t, allocations, 30.0)
}

// Each level of the path uses the whole object below it, which must not decode that object again.
func TestADeepPathDecodesTheDataOnlyOnce(t *testing.T) {
	const levels = 20
	e := order(strings.Repeat(`{"a":`, levels) + `[` + strings.Repeat(`"item",`, 5000) + `0]` + strings.Repeat(`}`, levels))
	allocationsOf := func(text string) float64 {
		filter, err := Compile(spec.Selection{Filter: text})
		require.NoError(t, err)
		return testing.AllocsPerRun(1, func() { require.Equal(t, Match, filter.Match(NewInput(e)).Verdict) })
	}

	var everyLevel []string
	for depth := levels; depth >= 0; depth-- {
		everyLevel = append(everyLevel, "size(data"+strings.Repeat(".a", depth)+") > 0")
	}
	require.Less(t, allocationsOf(strings.Join(everyLevel, " && ")), 1.1*allocationsOf("size(data) > 0"))
}
