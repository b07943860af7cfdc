package expr

import (
	"fmt"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"

	"penstock/event"
	"penstock/internal/spec"
)

// outcomeOf is t, f, m for a missing field, or x for a failure. Only a negation tells f from m.
func outcomeOf(t *testing.T, text string, e event.Event) string {
	t.Helper()
	return map[[2]Verdict]string{{Match, NoMatch}: "t", {NoMatch, Match}: "f", {NoMatch, NoMatch}: "m", {Failed, Failed}: "x"}[[2]Verdict{
		resultOf(t, text, e).Verdict, resultOf(t, "!("+text+")", e).Verdict,
	}]
}

func TestTermsAndItemsCombineAlikeInEveryOrder(t *testing.T) {
	// The letters stand for true, false, a missing field and a failure, as in outcomeOf.
	items := map[rune]string{'t': `{"n":1}`, 'f': `{"n":0}`, 'm': `{}`, 'x': `{"n":"text"}`}
	for _, c := range []struct{ terms, or, and, one string }{
		{"tt", "t", "t", "f"}, {"tf", "t", "f", "t"}, {"tm", "t", "m", "t"}, {"tx", "t", "x", "x"}, {"ff", "f", "f", "f"},
		{"fm", "m", "f", "f"}, {"fx", "x", "f", "x"}, {"mm", "m", "m", "f"}, {"mx", "x", "m", "x"}, {"xx", "x", "x", "x"},
	} {
		a, b := items[rune(c.terms[0])], items[rune(c.terms[1])]
		for _, data := range []string{"[" + a + "," + b + "]", "[" + b + "," + a + "]"} {
			for text, want := range map[string]string{
				`data[0].n > 0 || data[1].n > 0`: c.or, `data.exists(i, i.n > 0)`: c.or,
				`data[0].n > 0 && data[1].n > 0`: c.and, `data.all(i, i.n > 0)`: c.and,
				`data.exists_one(i, i.n > 0)`: c.one, `data.filter(i, i.n > 0).size() == 1`: c.one,
			} {
				require.Equal(t, want, outcomeOf(t, text, order(data)), "%s of %s", text, data)
			}
		}
	}
}

func TestEveryComparisonHoldsOnItsSideOfTheBoundary(t *testing.T) {
	for operator, want := range map[string]string{"<": "tff", "<=": "ttf", "==": "ftf", "!=": "tft", ">=": "ftt", ">": "fft"} {
		for _, values := range [][3]string{{"1", "2", "3"}, {"1.9", "2", "2.1"}, {"-0.3", "-0.2", "-0.1"}, {`"a"`, `"b"`, `"c"`}} {
			for i, v := range values {
				text := fmt.Sprintf("data.v %s %s", operator, values[1])
				require.Equal(t, want[i:i+1], outcomeOf(t, text, order(`{"v":`+v+`}`)), "%s of %s", text, v)
			}
		}
	}
}

func TestAnOperationLooksAtAllOfItsOperands(t *testing.T) {
	e := order(`{"l":[1,2],"empty":[],"m":{"a":1,"b":2},"s":"héllo","no":false,"zero":0,"null":null,"nulls":{"a":null},"neg":-1}`)

	// The keys stand for true, false, a missing field and a failure, as in outcomeOf.
	for want, texts := range map[string][]string{
		"t": {
			`data.l[1] == 2`, `1 in data.l`, `2 in data.l`, `"a" in data.nulls`, `data.m == {"b": 2, "a": 1}`, `data.l + [3] == [1, 2, 3]`,
			`has(data.no)`, `has(data.zero)`, `has(data.empty)`, `data.empty.all(i, false)`, `size(data.s) == 5`, `size(bytes(data.s)) == 6`,
			`size(data.m) == 2 && size({1: 2}) == 1 && size(data.empty) == 0`, `uint(data.zero) == 0`, `int("1.9") == 1`, `double(data.neg) == -1`,
			`data.m.map(k, k) == ["a", "b"]`, `{"a": 1, "b": 2}.b == 2`, `{"a": 1}.all(k, k == "a")`, `int == type(data.zero)`,
			`data.no ? data.absent : true`, `data.l.all(i, data.l.exists(j, j == i) && i > 0)`, `data.l.all(i, [5].all(i, i == 5) && i < 3)`,
			`data.s.endsWith("lo") && data.s.matches("ll")`, `-data.neg == 1 && data.neg == -1`, `string(data.zero + 1) + "x" == "1x"`,
			`timestamp("2026-01-01T01:00:00+01:00") == timestamp("2026-01-01T00:00:00Z")`, `0x10 == 16 && 7 == 3 + 4`, `string(1 / 3) == "0.3333333333333333"`,
		},
		"f": {
			`data.l == [1]`, `data.l == [1, 2, 3]`, `data.l == [0, 2]`, `data.l == [1, 3]`, `data.l == [2, 1]`,
			`data.m == {"a": 1}`, `data.m == {"a": 1, "b": 2, "c": 3}`, `data.m == {"a": 1, "b": 3}`, `data.m == {"a": 1, "c": 2}`, `data.nulls == {"b": null}`,
			`data.zero == "0"`, `data.zero == false`, `data.no == null`, `data.empty == {}`, `bytes(data.s) == b"hallo!"`, `data.s == "HÉLLO"`,
			`3 in data.l`, `1 in data.empty`, `1 in data.m`, `"b" in {"a": 1}`, `has(data.m.c)`, `data.empty.exists(i, true)`,
			`data.s.startsWith("lo")`, `data.s.matches("^ll")`, `type(data.zero) == string`, `duration("1s") == duration("2s")`,
		},
		"m": {
			`data.l[2] == 1`, `data.l[data.neg] == 2`, `data.l[18446744073709551616] == 1`, `data["null"] != 1`, `{"a": 1}.b == 1`,
			`data.absent ? true : true`, `data.absent in [1]`, `data.absent.exists(i, true)`, `data.absent.exists_one(i, true)`, `1 in [1, data.absent]`,
			`[{}].map(i, i.a) == []`, `[data["null"]].all(i, i)`, `[data["null"]].all(i, i > 1)`, `{"a": data.absent} == {}`,
		},
		"x": {
			`data.s ? true : true`, `data.s.all(i, true)`, `data.s.filter(i, true) == []`, `1 in data.s`, `size(data.zero) == 0`, `uint(data.neg) == 1`,
			`1 % data.zero == 0`, `data.l - data.l == []`, `data.l < data.l`, `data.s + data.zero == ""`, `int("1/2") == 0`, `int("0x1") == 1`,
			`[0, 1].map(i, 1 / i) == []`, `data.zero.startsWith("a")`, `timestamp(data.zero + 0.5) == timestamp(0)`, `has(data.l[0.5].a)`,
			`data.l["a"] == 1`, `data.l.map(i, i.a) == []`,
		},
	} {
		for _, text := range texts {
			require.Equal(t, want, outcomeOf(t, text, e), text)
		}
	}
}

func TestEachAttributeHasItsOwnName(t *testing.T) {
	e := event.Event{
		ID:              "id",
		Source:          "source",
		Type:            "type",
		Subject:         "subject",
		Time:            "time",
		DataContentType: "datacontenttype",
		DataSchema:      "dataschema",
		Extensions:      []event.Extension{{Name: "a", Value: "extensions.a"}, {Name: "b", Value: "extensions.b"}},
	}
	for _, name := range []string{"id", "source", "type", "subject", "time", "datacontenttype", "dataschema", "extensions.a", "extensions.b"} {
		require.Equal(t, Match, resultOf(t, fmt.Sprintf("event.%s == %[1]q", name), e).Verdict, name)
	}
}

func TestAnEmitterWantsAnEventOnlyIfEveryPartOfItsSelectionDoes(t *testing.T) {
	for _, c := range []struct {
		selection spec.Selection
		want      Verdict
	}{
		{spec.Selection{}, Match},
		{spec.Selection{Types: []string{"*"}}, Match},
		{spec.Selection{Types: []string{"bill.*"}}, NoMatch},
		{spec.Selection{Types: []string{"placed*"}}, NoMatch},
		{spec.Selection{Types: []string{"bill.*", "order.*"}}, Match},
		{spec.Selection{Types: []string{"order.*"}, Filter: "false"}, NoMatch},
		{spec.Selection{Types: []string{"order.placed"}, Filter: "false"}, NoMatch},
		{spec.Selection{Types: []string{"bill"}, Filter: "data"}, NoMatch},
		{spec.Selection{Types: []string{"order.*"}, Filter: "true", Draining: true}, NoMatch},
	} {
		require.Equal(t, c.want, verdictOf(t, c.selection, order(`{}`)), "%+v", c.selection)
	}
}

func TestEveryFilterThatSharesBrokenDataFails(t *testing.T) {
	f, err := Compile(spec.Selection{Filter: "data.a == 1"})
	require.NoError(t, err)
	in := NewInput(order(`{"a":`))
	require.Equal(t, Failed, f.Match(in).Verdict)
	require.Equal(t, Failed, f.Match(in).Verdict, "a second match of the same input fails too")
}

func TestAnEvaluationFailsOnlyAboveItsCostOrAtABug(t *testing.T) {
	for cost, want := range map[int]Verdict{MaxCost: Match, MaxCost + 1: Failed} {
		f := Filter{expression: func(r *run) (any, error) { return r.charge(cost) == nil, nil }}
		require.Equal(t, want, f.Match(NewInput(order(`{}`))).Verdict)
	}
	f := Filter{expression: func(*run) (any, error) { panic("bug") }}
	require.Equal(t, Failed, f.Match(NewInput(order(`{}`))).Verdict)
}

// An operation that runs out of units has no result, so nothing may turn it into a verdict.
func TestAnOperationThatCannotPayFails(t *testing.T) {
	long := strings.Repeat("x", 10*bytesPerUnit)
	in := NewInput(order(`{"s":"` + long + `","l":[1.5,2],"m":{"` + long + `":1.5},"big":1e200,"part":1e-200}`))
	for _, text := range []string{
		`data.s in data.m`, `1.5 in data.l`, `data.l == [1.5, 2]`, `data.m == {data.s: 1.5}`, `{data.s: 1.5} == data.m`, `data.s == data.s`,
		`data.l + data.l != []`, `size(data.s) > 0`, `data.s.contains("x")`, `data.s.matches("x")`, `data.s.startsWith(data.s)`, `data.part < data.big`,
		`int(data.big) > 0`, `-data.big < 0`, `data.big * data.part == 1`, `data.m.all(k, k != "")`, `data.l.exists_one(i, i == 2)`, `has(data.big)`,
	} {
		f, err := Compile(spec.Selection{Filter: text})
		require.NoError(t, err, text)
		whole := f.Match(in)
		require.Equal(t, Match, whole.Verdict, text)

		for left := range whole.Cost {
			_, err := f.expression(&run{in: in, meter: meter{MaxCost - left}})
			require.ErrorIs(t, err, errTooCostly, "%s with %d units", text, left)
		}
	}
}

func TestAFilterPaysForTheSizeOfWhatItTouches(t *testing.T) {
	long := strings.Repeat("x", 1000*bytesPerUnit)
	e := order(`{"s":"` + long + `","m":{"` + long + `":1},"big":1e2000,"part":1e-2000,"l":[` + strings.Repeat("1,", 999) + `1]}`)

	for text, least := range map[string]uint64{
		`data.s in data.m`: 1000, `data.s == data.s`: 1000, `size(data.s) > 0`: 1000, `data.s + "" != ""`: 1000, `data.s.endsWith(data.s)`: 1000,
		`size(bytes(data.s)) > 0`: 2000, `data.m.all(k, true)`: 1000, `data.l.all(i, true)`: 1000, `data.l == data.l`: 1000, `1 in data.l`: 1000,
		`data.l + data.l != []`: 2000, `duration(data.s) > duration("1s")`: 10_000, `data.s.contains("y")`: 10_000,
		`data.part > 0`: 2500, `data.big + 1 > 0`: 2500, `int(data.big) > 0`: 2500, `-data.big > 0`: 6000,
		`timestamp(0).getHours("+01:00") > 0`: timeZoneCost,
	} {
		require.GreaterOrEqual(t, resultOf(t, text, e).Cost, least, text)
	}

	for _, text := range []string{`data.s.startsWith("x")`, `data.s == "x"`, `timestamp(0).getHours() > 0`, `size(data.l) > 0`} {
		require.Less(t, resultOf(t, text, e).Cost, uint64(10), text)
	}
}
