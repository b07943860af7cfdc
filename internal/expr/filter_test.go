package expr

import (
	"fmt"
	"runtime"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"

	"penstock/event"
	"penstock/internal/spec"
)

func order(data string) event.Event {
	return event.Event{
		ID:         "1",
		Source:     "/shop",
		Type:       "order.placed",
		Time:       "2026-01-02T03:04:05Z",
		DataKind:   event.DataJSON,
		Data:       []byte(data),
		Extensions: []event.Extension{{Name: "tier", Value: "2", Kind: event.ExtensionInteger}},
	}
}

func verdictOf(t *testing.T, s spec.Selection, e event.Event) Verdict {
	t.Helper()
	f, err := Compile(s)
	require.NoError(t, err)
	return f.Match(NewInput(e)).Verdict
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
		`data.absent != 1`:              NoMatch,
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
	require.Equal(t, Failed, verdictOf(t, cubic, order(`[`+strings.Repeat("1,", 5000)+`1]`)))
}

func TestBadExpressionsAreRejectedWithTheirPosition(t *testing.T) {
	for text, want := range map[string]string{
		`data.a ==`:                                 "emitters[e].filter: 1:10: Syntax error",
		`event.typ == "a"`:                          "1:6: unknown name event.typ; an expression reads data and attributes such as event.type",
		`type == "a"`:                               "1:6: == cannot take this type and string",
		`now() > timestamp(event.time)`:             "1:4: unknown function now",
		`payload.a.b == 1`:                          "unknown name payload.a;",
		`has(event.subject)`:                        "unknown name event;",
		`event.extensions.tier == 2`:                "1:23: == cannot take this string and number",
		`event.extensions["tier"] > 2`:              "> cannot take this string and number",
		`event.subject != null`:                     "!= cannot take this string and null",
		`event.type in [1, 2]`:                      "in cannot find a string in a list of number items",
		`event.type.a == 1`:                         "a string has no fields",
		`event.type.all(c, true)`:                   "a loop cannot take this string",
		`["a"].exists(s, s > 1)`:                    "> cannot take this string and number",
		`data.all(i, 1)`:                            "&& cannot take this bool and number",
		`data.startsWith()`:                         "startsWith cannot take this value",
		`startsWith(data, "a")`:                     "startsWith cannot take this value and string",
		`size() > 0`:                                "size cannot take 0 operands",
		`Order{id: 1} == data`:                      "cannot build a message",
		`timestamp("noon") > timestamp(event.time)`: "1:11: invalid timestamp argument",
		`duration("1 day") > duration("1h")`:        `invalid duration argument; want the units h, m, s or ms, such as "24h" for a day`,
		strings.Repeat("!(", 40) + "true" + strings.Repeat(")", 40): "limit exceeded: 32",
		`data.a = 1`:                      "; write == to compare",
		`data.a === 1`:                    "; write == to compare",
		"true &&\n'ü' == data.a AND true": "2:15: Syntax error: unexpected token after expression; write == to compare, && for and",
		`data.a.0 == 1`:                   "Syntax error",
		`event.type`:                      "want true or false",
		`event.id.matches("(")`:           "invalid matches argument",
		`event.id.matches("x{1000}")`:     "500",
		`data.a.matches(data.b)`:          "must be a literal",
		`matches(data.a, data.b)`:         "must be a literal",
	} {
		require.ErrorContains(t, Validate(&spec.Channel{Emitters: []spec.Emitter{{Name: "e", Filter: text}}}), want, text)
	}
}

func TestCallsAreChargedForTheSizeOfTheData(t *testing.T) {
	e := order(`{"text":"` + strings.Repeat("x", 100_000) + `","list":[` + strings.Repeat("1,", 500) + `1]}`)
	for text, want := range map[string]Verdict{
		`data.list.exists(i, i + 1 in data.list)`:     Failed,
		`data.list.exists(i, size(data.text) == i)`:   Failed,
		`data.list.all(i, [data] == [data])`:          Failed,
		`1 in data.list.map(i, i) && data.text != ""`: Match,
	} {
		require.Equal(t, want, verdictOf(t, spec.Selection{Filter: text}, e), text)
	}
}

func resultOf(t *testing.T, text string, e event.Event) Result {
	t.Helper()
	f, err := Compile(spec.Selection{Filter: text})
	require.NoError(t, err, text)
	return f.Match(NewInput(e))
}

func TestANumberMeansItsValue(t *testing.T) {
	for _, price := range []string{"60", "60.0", "6e1", "600E-1", "60.5", "1e30", "18446744073709551617"} {
		r := resultOf(t, `data.price * data.quantity > 100`, order(`{"quantity":2,"price":`+price+`}`))
		require.Equal(t, Match, r.Verdict, "%s: %s", price, r.Reason)
	}

	e := order(`{"one":1.0,"ten":1e1,"tenth":0.1,"big":18446744073709551617,"odd":9007199254740993.0,"list":[1.0,2e0],"huge":1e999,"far":1e99999999}`)
	for _, text := range []string{
		`data.tenth + 0.2 == 0.3 && data.tenth * 3 == .3 && data.ten * 1.5 == 15`,
		`7 / 2 == 3.5 && data.one / 3 * 3 == 1 && int(7 / 2) == 3 && int(-3.5) == -3`,
		`data.ten % 3 == 1 && 7.5 % 2 == 1.5 && -7 % 2 == -1 && data.big % 10 == 7`,
		`data.big == 18446744073709551617 && data.big != 18446744073709551616 && data.big - 1 < data.big`,
		`data.odd == 9007199254740993 && data.odd != 9007199254740992.0 && double(data.odd) > 9007199254740992`,
		`9223372036854775807 + data.one > 0 && -data.big < -9223372036854775808 && data.huge > 1e998`,
		`data.ten in [10] && 2 in data.list && data.list == [1, 2u] && {"a": data.one} == {"a": 0x1}`,
		`data.list[data.one] == 2 && data.list[0.0] == 1 && {1: "a"}[data.one] == "a" && data.one in {1: 2}`,
		`size(data.list) * 1.5 == 3.0 && double("1.5") + int("2") + uint(1) == 4.5 && 3 - 1 == 2 && 3-1 == 2 && - 1 < 0`,
		`string(data.ten) == "10" && string(data.tenth) == "0.1" && type(data.one) == int && type(data.ten) == double`,
		`timestamp(data.ten) == timestamp("1970-01-01T00:00:10Z") && int(timestamp(10)) == 10.0`,
		`"é1.5" + r'\' + """2"3""" == 'é1.5\\2"3' && 12 == 12.0 // 4`,
	} {
		r := resultOf(t, text, e)
		require.Equal(t, Match, r.Verdict, "%s: %s", text, r.Reason)
	}
}

func TestOnlyAMissingOrNullFieldIsNoMatch(t *testing.T) {
	e := order(`{"null":1,"none":null,"card":"4111","n":0,"list":[],"items":[{"a":null},{},{"a":2}]}`)
	for _, text := range []string{
		`data.absent > 1`, `data.none > 1`, `data.none != "a"`, `data.none`, `!data.none`, `data.none.a == 1`,
		`data.list[0] == 1`, `data.none.startsWith("a")`, `size(data.none) == 0`, `data.none.all(i, true)`, `has(data.none)`,
		`!has(data.absent.a)`, `data.none * 2 > 1`, `data.card > 1 && data.absent`, `data.absent && data.card > 1`,
		`data.items.all(i, i.a == 2)`, `event.extensions.absent == "a"`, `data.absent == null`,
	} {
		require.Equal(t, NoMatch, resultOf(t, text, e).Verdict, text)
	}

	for _, text := range []string{
		`data.none == null && data.n != null && data.none in [null, 1] && type(data.none) == null_type`,
		`!has(data.none) || data.none != "test"`, `data.card > 1 || data.n == 0`,
		`data.items.exists(i, i.a == 2) && data.items.exists_one(i, i.a > 1) && data.items.filter(i, i.a == 2).size() == 1`,
		`data.items.map(i, has(i.a), i.a + 1) == [3] && data.exists(data, data == "n") && [1].all(a, [2].all(b, a < b))`,
		`timestamp(event.time) + duration("1h") > timestamp(event.time) && timestamp(event.time).getHours("+01:00") == 4`,
		`bytes("a") == b"a" && "a" < "b" && (data.n == 0 ? data.card.contains("11") : false) && !("x" in data)`,
	} {
		r := resultOf(t, text, e)
		require.Equal(t, Match, r.Verdict, "%s: %s", text, r.Reason)
	}

	for text, reason := range map[string]string{
		`data.card > 1`:                       "1:11: > cannot take this string and number",
		`data.absent || data.card > 1`:        "1:26: > cannot take this string and number",
		`data.card > 1 || data.absent`:        "1:11: > cannot take this string and number",
		`1 / data.n > 1`:                      "1:3: division by zero",
		`timestamp(data.card) > timestamp(0)`: "1:10: timestamp cannot take this string",
		`int(data.card + "x") > 0`:            "1:4: the text is not a number",
		`data.n.matches("a")`:                 "1:15: matches cannot take this number",
		`data.items[0.5] == 1`:                "1:11: the index is not a whole number",
		`data.card`:                           "got string, want true or false",
	} {
		r := resultOf(t, text, e)
		require.Equal(t, Failed, r.Verdict, text)
		require.Equal(t, reason, r.Reason, text)
	}
}

func TestTheContentTypeDecidesWhatAFilterSees(t *testing.T) {
	for _, c := range []struct {
		contentType, data string
		want              Verdict
	}{
		{"application/json", `{"n":1}`, Match},
		{"Application/Vnd.Shop+JSON; charset=UTF-8", `{"n":1}`, Match},
		{"application/x-www-form-urlencoded; charset=utf-8", `payload=%7B%22n%22%3A1%7D`, Match},
		{"application/x-www-form-urlencoded", `n=1&n=2`, Match},
		{"application/x-www-form-urlencoded; charset=iso-8859-1", `n=1&s=%E9`, Match},
		{"multipart/form-data; boundary=b", "--b\r\nContent-Disposition: form-data; name=n\r\n\r\n1\r\n--b--", Match},
		{"text/plain", `{"n":1}`, Failed},
		{"application/json", ``, NoMatch},
		{"application/json", `{"n":1`, Failed},
		{"application/x-www-form-urlencoded", `payload=%7B%22n`, NoMatch},
	} {
		e := event.Event{DataContentType: c.contentType, Data: []byte(c.data), DataKind: event.DataBinary}
		require.Equal(t, c.want, resultOf(t, `int(data.n) == 1 && (!has(data.s) || data.s == "é")`, e).Verdict, "%+v", c)
	}
}

// allocated returns the bytes that do allocates. They stand for its work, and do not depend on the machine's load.
func allocated(do func()) uint64 {
	var before, after runtime.MemStats
	runtime.ReadMemStats(&before)
	do()
	runtime.ReadMemStats(&after)
	return after.TotalAlloc - before.TotalAlloc
}

func TestAFilterPaysBeforeItWorks(t *testing.T) {
	e := order(`{"a":[1],"n":1e300,"far":1e999999999,"s":"` + strings.Repeat("x", 100_000) + `"}`)
	for _, text := range []string{
		`[data.a]` + strings.Repeat(`.map(a,a+a+a+a+a+a+a+a)`, 14) + `.exists(a, 2 in a)`,
		`[data.s]` + strings.Repeat(`.map(a,a+a+a+a+a+a+a+a)`, 14) + `.exists(a, a == "")`,
		`[data.n]` + strings.Repeat(`.map(a,a*a*a*a*a*a*a*a)`, 14) + `.exists(a, a < 0)`,
		`[data.a]` + strings.Repeat(`.map(a,[a,a,a,a,a,a,a,a])`, 14) + `.exists(a, a != a)`,
		`[data.a]` + strings.Repeat(`.map(a,dyn({1:a,2:a,3:a,4:a}))`, 14) + `.exists(a, a != a)`,
		`data.s.matches("(x?){99}y") || true`,
		`data.s.contains(data.s)`,
		`data.far > 1`,
	} {
		var r Result
		require.Less(t, allocated(func() { r = resultOf(t, text, e) }), uint64(64<<20), text)
		require.Equal(t, Result{Verdict: Failed, Reason: "the evaluation costs more than 100000 units", Cost: MaxCost}, r, text)
	}
}

// inferredTypeBomb returns a filter in which a checker that infers types makes each variable's type four times as large as
// the next one's.
func inferredTypeBomb(variables int) string {
	var loops string
	var terms []string
	for name := 'a'; name < 'a'+rune(variables); name++ {
		loops += fmt.Sprintf("[].all(%c,", name)
		terms = append(terms, fmt.Sprintf("%c=={{%[2]c:%[2]c}:{%[2]c:%[2]c}}", name, name+1))
	}
	return loops + strings.Join(terms[:variables-1], "&&") + strings.Repeat(")", variables)
}

func TestTheVariableOfALoopHidesOtherNames(t *testing.T) {
	e := order(`[{"type":"inner"}]`)
	for _, text := range []string{
		`data.all(event, event.type == "inner" && .event.type == "order.placed") && event.type == "order.placed"`,
		`data.all(data, data.type == "inner" && size(.data) == 1)`,
		`[1].all(int, int == 1) && type(duration("1s")) == google.protobuf.Duration`,
	} {
		require.Equal(t, Match, resultOf(t, text, e).Verdict, text)
	}
}

// A short filter can be built to make its compilation very expensive. Compile must either handle it cheaply, or reject it
// before it does the work.
func TestAFilterPaysBeforeItIsCompiled(t *testing.T) {
	const maxAllocated uint64 = 64 << 20

	for _, tc := range []struct {
		name    string
		filter  string
		wantErr string // empty if the filter is valid
	}{
		{
			name:   "a type that grows fourfold with each map",
			filter: `[1]` + strings.Repeat(`.map(a,{{a:a}:{a:a}})`, 20) + ` == []`,
		},
		{
			name:   "a type that grows fourfold with each variable",
			filter: inferredTypeBomb(14),
		},
		{
			name:    "a pattern with many large Unicode classes",
			filter:  fmt.Sprintf(`event.id.matches(r"%s")`, strings.Repeat(`\pL`, 400)),
			wantErr: "of memory",
		},
		{
			name:    "a pattern that expands to three million characters",
			filter:  fmt.Sprintf(`event.id.matches("(%s){999}")`, strings.Repeat(`x`, 3000)),
			wantErr: "of memory",
		},
		{
			name:    "a pattern that folds the case of many wide ranges",
			filter:  fmt.Sprintf(`event.id.matches(r"(?i)%s")`, strings.Repeat(`[B-\x{1e942}]`, 270)),
			wantErr: "of memory",
		},
		{
			name:    "a number with a billion digits",
			filter:  `data.n > 1e999999999`,
			wantErr: "1:10: the evaluation costs more", // the line and column of the number
		},
		{
			name:   "many anchored patterns that repeat a large class",
			filter: strings.Repeat(`event.id.matches(r"^\pL{490}$") || `, 25) + `true`,
		},
	} {
		t.Run(tc.name, func(t *testing.T) {
			var err error
			bytesAllocated := allocated(func() { _, err = Compile(spec.Selection{Filter: tc.filter}) })
			require.Less(t, bytesAllocated, maxAllocated)

			if tc.wantErr == "" {
				require.NoError(t, err)
			} else {
				require.ErrorContains(t, err, tc.wantErr)
			}
		})
	}
}

func TestThePatternsOfAChannelsFiltersShareABudget(t *testing.T) {
	withFilter := func(text string) *spec.Channel {
		c := &spec.Channel{}
		for i := range spec.MaxEmitters {
			c.Emitters = append(c.Emitters, spec.Emitter{Name: fmt.Sprint("e", i), Filter: text})
		}
		return c
	}
	require.NoError(t, Validate(withFilter(`data.mail.matches(r"(?i)^[a-z0-9._-]+@\pL+\.example$")`)))
	costly := fmt.Sprintf(`data.matches(r"%s")`, strings.Repeat(`\pL`, 100))
	require.ErrorContains(t, Validate(withFilter(costly)), "emitters[e9].filter: the patterns of the channel's filters need more than 32MiB")
}

func TestANullItemHidesNoOtherAndOnlyAWholeNumberIsAnInt(t *testing.T) {
	e := order(`{"x":"a","y":null,"items":[{"sku":null},{"sku":"a"}],"whole":6e1,"part":1.5}`)
	for text, want := range map[string]Verdict{
		`"a" in [data.y, data.x]`:                               Match,
		`[data.y, data.x].exists(v, v == "a")`:                  Match,
		`"a" in data.items.map(i, i.sku)`:                       Match,
		`{"x": data.x, "y": data.y}.x == "a"`:                   Match,
		`type(data.whole) == int && type(data.whole) == double`: Match,
		`type(data.part) != int && type(data.part) == double`:   Match,
	} {
		require.Equal(t, want, verdictOf(t, spec.Selection{Filter: text}, e), text)
	}
}
