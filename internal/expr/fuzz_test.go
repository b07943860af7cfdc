package expr

import (
	"fmt"
	"slices"
	"strconv"
	"strings"
	"testing"

	"cel.dev/cel-go/cel"
	"cel.dev/cel-go/common/types"
	"github.com/stretchr/testify/require"
	"pgregory.net/rapid"

	"penstock/internal/spec"
)

const maxCompileBytes = 64 << 20

// costlyShapes are the filters that cost most to compile, as the pieces that repeatPieces takes.
var costlyShapes = [][5]string{
	{inferredTypeBomb(14), "", "", "", ""},
	{"[1]", ".map(a,{{a:a}:{a:a}})", "==[]", "", ""},
	{"", "[].all(a,", "a==[a]", ")", ""},
	{"", "[]==[]&&", "true", "", ""},
	{"", "(", "data", ")", ""},
	{"", "data?", "true", ":false", ""},
	{"", "-!", "1", "", ""},
	{"data", ".aaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaa", "{}", "", ""},
	{"data in [", "1e999,", "0x1", "", "]"},
	{"data > ", "9", ".5", "", ""},
	{"", "'''", "\n", "\\", ""},
	{`data.matches(r"(?i)`, `[B-\x{1e942}]`, "", "", `")`},
	{`data.matches(r"(?i)[`, `\pL`, "", "", `]")`},
	{`data.matches("`, "(", "a{2}", "){2}", `")`},
	{"", `data.matches(r"^\pL{490}$")||`, `timestamp("2026-01-02T03:04:05Z").getHours("Europe/Berlin")>0`, "", ""},
}

var shapeRepeats = []uint16{1, 14, 120, spec.MaxFilterBytes}

// repeatPieces nests middle in open and closing the given number of times, or as often as fits into a filter.
func repeatPieces(head, open, middle, closing, tail string, times uint16) string {
	space := max(spec.MaxFilterBytes-len(head+middle+tail), 0)
	n := min(int(times), space/max(len(open+closing), 1))
	return head + strings.Repeat(open, n) + middle + strings.Repeat(closing, n) + tail
}

// The fuzzer's pieces are repeated, because random changes rarely build the long, regular texts that cost most.
func FuzzCompilingTakesLittleMemory(f *testing.F) {
	for _, shape := range costlyShapes {
		for _, times := range shapeRepeats {
			f.Add(shape[0], shape[1], shape[2], shape[3], shape[4], times)
		}
	}

	in := NewInput(order(sampleData))
	f.Fuzz(func(t *testing.T, head, open, middle, closing, tail string, times uint16) {
		text := repeatPieces(head, open, middle, closing, tail, times)
		if len(text) > spec.MaxFilterBytes || text == "" {
			return
		}

		var compiled *Filter
		bytes := allocated(func() { compiled, _ = Compile(spec.Selection{Filter: text}) })
		require.Less(t, bytes, uint64(maxCompileBytes), text)
		if compiled != nil {
			require.NotPanics(t, func() { _, _ = compiled.expression(&run{in: in}) }, text)
		}
	})
}

func BenchmarkCompilingCostlyFilters(b *testing.B) {
	for i, shape := range costlyShapes {
		for _, times := range shapeRepeats {
			text := repeatPieces(shape[0], shape[1], shape[2], shape[3], shape[4], times)
			b.Run(fmt.Sprintf("shape=%d/times=%d", i, times), func(b *testing.B) {
				b.ReportAllocs()
				for b.Loop() {
					_, _ = Compile(spec.Selection{Filter: text}) // rejecting a filter takes time too
				}
			})
		}
	}
}

const sampleData = `{"n":3,"zero":0,"neg":-7,"s":"héllo","empty":"","yes":true,"no":false,"l":[1,2,3],"words":["a","b",""],"none":[],` +
	`"m":{"a":1,"b":2},"deep":{"l":[{"n":1},{"n":2}]},"at":"2026-03-29T01:30:00.5Z"}`

// sampleValues is sampleData for the library, with whole numbers as int.
var sampleValues = map[string]any{
	"n": 3, "zero": 0, "neg": -7, "s": "héllo", "empty": "", "yes": true, "no": false, "l": []any{1, 2, 3}, "words": []any{"a", "b", ""},
	"none": []any{}, "m": map[string]any{"a": 1, "b": 2}, "at": "2026-03-29T01:30:00.5Z",
	"deep": map[string]any{"l": []any{map[string]any{"n": 1}, map[string]any{"n": 2}}},
}

// grammar has the forms of an expression for each type: bool, number, string, list, map, time and duration. $ and a
// letter stand for an operand of that type. The forms before the first with an operand end the recursion.
//
// It leaves out where filters differ from CEL on purpose: fractions, null, a key
// that a map has twice, a missing field in the test of filter or exists_one, and the order of a map's keys.
var grammar = map[byte][]string{
	'B': {
		"true", "false", "data.yes", "data.no", "has(data.m.a)", "has(data.absent)", "has(event.extensions.tier)",
		"($B && $B)", "($B || $B)", "!($B)", "($B ? $B : $B)", "($B == $B)", "($B < $B)", "(dyn($N) == dyn($S))",
		"($N == $N)", "($N != $N)", "($N < $N)", "($N <= $N)", "($N > $N)", "($N >= $N)", "($S == $S)", "($S < $S)", "($S >= $S)",
		"($L == $L)", "($L != $L)", "($M == $M)", "($N in $L)", "($S in $M)", "($S in data.words)", "has($M.b)",
		"$S.contains($S)", "$S.startsWith($S)", "$S.endsWith($S)", `$S.matches("^h.l+")`, `matches($S, r"(?i)\d|A")`, "(bytes($S) == bytes($S))",
		"$L.all(i, $B)", "$L.exists(i, $B)", "$L.exists(i, i > $N)", "$L.all(i, $L.exists(j, i == j))", "$L.exists_one(i, i > 1)",
		"$M.all(k, k != $S)", "data.deep.l.exists(x, x.n == $N)", "($T < $T)", "($T == $T)", "($D <= $D)", "(type($S) == string)", "(type($L) == map)",
	},
	'N': {
		"0", "1", "2", "7", "(-7)", "0x10", "1000003", "data.n", "data.zero", "data.neg", "data.m.b", `data["n"]`, "data.deep.l[1].n",
		"($N + $N)", "($N - $N)", "($N * $N)", "($N % $N)", "int($N / $N)", "-($N)", "size($S)", "$L.size()", "size($M)", "size(bytes($S))",
		"$L[$N]", "$M[$S]", "($B ? $N : $N)", "int(string($N))", "int($T)", "$T.getHours()", `$T.getDayOfWeek("-08:00")`, "$T.getMonth()", "$D.getMinutes()",
	},
	'S': {
		`""`, `"a"`, `'b'`, `"h\u00e9"`, `r"\7"`, `"""1 "2" """`, "data.s", "data.empty", "event.type", "event.subject", "event.extensions.tier",
		"($S + $S)", "string($N)", "string($B)", "string($T)", "string($D)", "($B ? $S : $S)", "data.words[$N]",
	},
	'L': {
		"[]", "[1, 7]", "data.l", "data.none",
		"[$N]", "[$N, $N]", "($L + $L)", "$L.map(i, i * $N)", "$L.filter(i, i % 2 == 1)", "$L.map(i, i > 1, i + $N)", "($B ? $L : $L)",
	},
	'M': {"{}", `{"b": 2, "a": 1}`, "data.m", "{$S: $N}", `{"a": $N, "b": $N}`, "($B ? $M : $M)"},
	'T': {"timestamp(event.time)", "timestamp(data.at)", "timestamp($N)", "($T + $D)", "($T - $D)"},
	'D': {`duration("90m")`, `duration("-1.5s")`, "($T - $T)", "($D + $D)"},
}

// mistakes replace an operand now and then, so that errors spread through the operators.
var mistakes = map[byte][]string{'B': {"data.absent", "data.n"}, 'N': {"data.absent", "data.m.absent"}, 'S': {"data.absent"}, 'L': {"data.absent"}}

func drawExpression(t *rapid.T, of byte, depth int) string {
	forms := grammar[of]
	if wrong := mistakes[of]; wrong != nil && rapid.IntRange(0, 29).Draw(t, "mistake") == 17 {
		return rapid.SampledFrom(wrong).Draw(t, "field")
	}
	leaves := slices.IndexFunc(forms, func(form string) bool { return strings.Contains(form, "$") })
	if depth == 0 {
		forms = forms[:leaves]
	} else if rapid.IntRange(0, 3).Draw(t, "leaf") != 3 {
		forms = forms[leaves:]
	}
	parts := strings.Split(forms[rapid.Uint16().Draw(t, "form")%uint16(len(forms))], "$")
	text := parts[0]
	for _, part := range parts[1:] {
		text += drawExpression(t, part[0], depth-1) + part[1:]
	}
	return text
}

// agreesWithTheLibrary returns the property that a filter is true, false or neither whenever the library's result is.
func agreesWithTheLibrary(t testing.TB) func(*rapid.T) {
	e := order(sampleData)
	variables := map[string]any{varData: sampleValues, varExtensions: map[string]string{"tier": "2"}}
	for name, get := range attributes {
		variables[name] = get(&e)
	}
	env, err := cel.NewEnv()
	require.NoError(t, err)
	return func(t *rapid.T) {
		text := drawExpression(t, 'B', rapid.IntRange(1, 4).Draw(t, "depth"))
		if len(text) > spec.MaxFilterBytes {
			return
		}
		tree, issues := env.Parse(text) // without its type check, which rejects some sound expressions
		require.NoError(t, issues.Err())
		program, err := env.Program(tree)
		require.NoError(t, err)
		value, _, libraryErr := program.Eval(variables)
		if libraryErr != nil && strings.Contains(libraryErr.Error(), "integer overflow") { // a filter's numbers have no limit
			return
		}
		want := "neither"
		if b, ok := value.(types.Bool); ok {
			want = strconv.FormatBool(bool(b))
		}

		compiled, err := Compile(spec.Selection{Filter: text})
		require.NoError(t, err, text)
		got := "neither"
		b, filterErr := asBool(compiled.expression(&run{in: NewInput(e)}))
		if filterErr == nil {
			got = strconv.FormatBool(b)
		}
		require.Equal(t, want, got, fmt.Sprintf("%s\nlibrary: %v\nfilter: %v", text, libraryErr, filterErr))
	}
}

func TestFiltersAgreeWithTheCELLibrary(t *testing.T) { rapid.Check(t, agreesWithTheLibrary(t)) }

func FuzzFiltersAgreeWithTheCELLibrary(f *testing.F) {
	for step := range 8 {
		seed := make([]byte, 4096)
		for i := range seed {
			seed[i] = byte(i * i * (2*step + 3) >> 3)
		}
		f.Add(seed)
	}
	f.Fuzz(rapid.MakeFuzz(agreesWithTheLibrary(f)))
}
