package yamlfile

import (
	"encoding/json"
	"errors"
	"fmt"
	"runtime"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"
	"go.yaml.in/yaml/v4"
)

// meanings has valid files, and each one's meaning as JSON. That is empty for a file without a document.
var meanings = map[string]string{
	"":                                     "",
	"# nothing\n---\n...\n":                "",
	"---\n# off\n---\na: 1\n---\n":         `{"a":1}`,
	"\xff\xfea\x00:\x00 \x001\x00":         `{"a":1}`,
	"\uFEFFa: 1":                           `{"a":1}`,
	"# c\r\n%YAML 1.2\r\n---\r\na: 1":      `{"a":1}`,
	"a: \"x\n%YAML 1.2\"":                  `{"a":"x %YAML 1.2"}`,
	"[&a 1, *a, &a 2, *a]":                 `[1,1,2,2]`,
	"{a: 1, <<: {a: 2, b: 2}, c: 1}":       `{"a":1,"b":2,"c":1}`,
	"{<<: [{a: 1}, {a: 2, b: 2}]}":         `{"a":1,"b":2}`,
	"{<<: {<<: {a: 1, b: 1}, b: 2}}":       `{"a":1,"b":2}`,
	"{a: null, <<: {a: 1}}":                `{"a":null}`,
	"{a: {b: 1}, <<: {a: {c: 1}}}":         `{"a":{"b":1}}`,
	"[&l [{a: 1}], {<<: *l}, {<<: []}]":    `[[{"a":1}],{"a":1},{}]`,
	`{"<<": {a: 1}, <<: {b: 1}}`:           `{"\u003c\u003c":{"a":1},"b":1}`,
	`{<<: {"<<": 1}, a: <<}`:               `{"\u003c\u003c":1,"a":"\u003c\u003c"}`,
	"!!map {a: !!str 1, b: !!int '2'}":     `{"a":"1","b":2}`,
	"{1.10: 2020-01-01, no: yes}":          `{"1.10":"2020-01-01","no":"yes"}`,
	"[1e3, 0.5, 1.00000000000000000001]":   `[1000,0.5,1.00000000000000000001]`,
	`["\ud83d\uDE00", "\\ud83d\\ude00\/"]`: `["😀","\\ud83d\\ude00/"]`,
	"[-0, !!float -0, -0.0, -00]":          `[0,0,-0,0]`,
	"[+1.00000000000000000001, .99999999999999999999, -01_0.00000000000000000001, 1.e-4000, 10e-1, 0.0e-9]": `[1.00000000000000000001,0.99999999999999999999,-10.00000000000000000001,1e-4000,1,0]`,
	"---\n...\n%YAML 1.2\n---\na: 1":  `{"a":1}`,
	"---\n%YAML 1.2 # c\n\n---\na: 1": `{"a":1}`,
	"# c\r%YAML 1.2\r---\ra: 1":       `{"a":1}`,
	"a:b:\nc: {'d:e', f:g: 1}":        `{"a:b":null,"c":{"d:e":null,"f:g":1}}`,
	"[\"\\ud83d \\ude00 \uFFFF\"]":    "[\"\uFFFD \uFFFD \uFFFF\"]",
	"[\"a \u2028 b\u0085c\"]":         "[\"a \\u2028 b\u0085c\"]",
}

// mistakes has invalid files, and the beginning of each one's error.
var mistakes = map[string]string{
	"a: 1\n---\nb: 2":                 "3:1: more than one YAML document",
	"a: 1\n...\n---\n[]":              "4:1: more than one YAML document",
	"a: &a 1\n--- *a":                 "2:5: " + aliasMessage,
	"a: 1\nb: 2\n'a': 3":              `3:1: the key "a" is given twice`,
	"&k a: 1\n*k : 2":                 `2:1: the key "a" is given twice`,
	"{<<: {}, <<: {}}":                "1:10: the key << is given twice",
	"{<<: {a: 1, a: 2}}":              `1:13: the key "a" is given twice`,
	"a: &a 1\n<<: *a":                 "2:1: only a map or a list of maps",
	"<<: [[]]":                        "1:1: only a map or a list of maps",
	"{[a]: 1}":                        "1:2: want a plain key",
	"a: ! has(x)":                     "1:4: " + tagMessage,
	"a: &x ! has(x)":                  "1:4: " + tagMessage,
	"a: ! [b]":                        "1:4: " + tagMessage,
	"a: !":                            "1:4: " + tagMessage,
	"a: ![1].all(x)":                  "1:4: " + tagMessage,
	"a: !b!c":                         "1:4: " + tagMessage,
	"a: !!binary aGk=":                "1:4: " + tagMessage,
	"!!merge <<: {}":                  "1:1: " + tagMessage,
	"a: 1\n--- !x":                    "2:5: " + tagMessage,
	"a: !!null [b]":                   "1:4: the value does not fit its tag !!null",
	"a: !!null b":                     "1:4: the value does not fit its tag !!null",
	"a: !!int 0.5":                    "1:4: the value does not fit its tag !!int",
	"a: !!seq b":                      "1:4: the value does not fit its tag !!seq",
	"a: *b\nb: &b 1":                  "1:4: " + aliasMessage,
	"&a [*a, *a]":                     "1:5: the document needs more than 128MiB of memory or 128 levels",
	"&a {<<: *a}":                     "1:5: the document needs more than 128MiB of memory or 128 levels",
	"a:\n  b: 1\n c: 2":               "3:2: did not find expected key (check the indentation",
	"a: 1\n  b: 2":                    "2:4: mapping values are not allowed in this context (check the indentation",
	"- a: 1\n b: 2":                   "2:2: did not find expected '-' indicator (check the indentation",
	"a: 1\nb:2\nc: 3":                 "2:1: " + colonHint,
	"schema: {type:string}":           "1:10: " + colonHint,
	"# c\r%TAG ! x\n---\na: 1":        "2:1: %TAG is not supported",
	"\uFEFF\uFEFF%TAG ! x\n---\na: 1": "1:1: %TAG is not supported",
	"a: [b\nc: d":                     "2:2: did not find expected ',' or ']' (the bracket is at 1:4)",
	"a: {b: c]":                       "1:9: did not find expected ',' or '}' (the bracket is at 1:4)",
	"a: 'b\n\n":                       "1:4: this quote is never closed",
	"a: 1\r\nb: \xe4":                 "2:4: the text is not UTF-8",
	"\xfca":                           "1:1: the text is not UTF-8",
	"a: 1\rä: \x00":                   "2:4: found the invisible character U+0000",
	"# comment\u2028admin: me":        "1:10: found the invisible character U+2028",
}

func TestParseGivesAFileItsMeaning(t *testing.T) {
	for file, want := range meanings {
		var got json.RawMessage
		require.NoError(t, Unmarshal([]byte(file), &got), file)
		require.Equal(t, want, string(got), file)
	}
}

func TestParseNamesEachMistakeWithItsPosition(t *testing.T) {
	for file, want := range mistakes {
		_, err := Parse([]byte(file))
		require.ErrorAs(t, err, new(*Error), file)
		require.True(t, strings.HasPrefix(err.Error(), want), "%q: %v", file, err)
	}
}

func TestParseTakesLittleMemoryForAHostileFile(t *testing.T) {
	laughs := "- &a0 [x, x, x, x, x, x, x, x]\n"
	for i := 1; i < 30; i++ {
		laughs += fmt.Sprintf("- &a%d [%s]\n", i, strings.Repeat(fmt.Sprintf("*a%d,", i-1), 8))
	}
	var keys strings.Builder
	for i := range 20_000 {
		fmt.Fprintf(&keys, "k%d,", i)
	}

	for name, file := range map[string]string{
		"aliases of aliases":      laughs,
		"aliases of a long text":  "- &a " + strings.Repeat("<", 100_000) + strings.Repeat("\n- *a", 50),
		"nested merges":           strings.Repeat("{<<: ", 120) + "{" + keys.String() + strings.Repeat("}", 121),
		"nested lists":            strings.Repeat("[", 9000) + strings.Repeat("]", 9000),
		"unclosed lists":          strings.Repeat("[", 1<<20),
		"a long list in brackets": "[" + strings.Repeat("a,", 1<<19) + "]",
		"a long prefix for tags":  "%TAG !a! " + strings.Repeat("b", 100_000) + "\n---\n[" + strings.Repeat("!a!b ,", 2000) + "]",
		"nested blocks":           strings.Repeat("- ", 1<<19),
	} {
		var before, after runtime.MemStats
		runtime.ReadMemStats(&before)
		_, err := Parse([]byte(file))
		runtime.ReadMemStats(&after)

		require.ErrorAs(t, err, new(*Error), name)
		require.Regexp(t, `128MiB|depth|%TAG`, err.Error(), name)
		require.Less(t, (after.TotalAlloc-before.TotalAlloc)>>20, uint64(128), "MiB for %s", name)
	}
}

// The parser's time grows with the depth times the number of comments, so it has to stop before it reaches them.
func TestParseStopsReadingAtTheLimitOnDepth(t *testing.T) {
	_, err := Parse([]byte(strings.Repeat("- ", 1000) + "a\n- 'never closed"))
	require.ErrorContains(t, err, "128 levels")
}

func TestDecodeRejectsAnEmptyItemOfAList(t *testing.T) {
	for file, position := range map[string]string{"[a, ~]": "1:5", "[null]": "1:2", "- a\n-\n- b": "2:2"} {
		require.ErrorContains(t, Unmarshal([]byte(file), new([]string)), position+": this item of the list is empty", file)
	}
}

func TestDecodeNeverRoundsToAWholeNumber(t *testing.T) {
	for text, want := range map[string]int64{
		"010": 10, "1e+06": 1_000_000, "3.0": 3, "-1_000": -1000, "0x1F": 31, "0o17": 15, "'4'": 4,
		"9007199254740993": 9007199254740993,
	} {
		var got int64
		require.NoError(t, Unmarshal([]byte(text), &got), text)
		require.Equal(t, want, got, text)
	}

	for _, text := range []string{"0.5", "1e-400", "1.00000000000000000001", "4/2", ".inf", "nan", "1e999999", "true", "[1]", "''"} {
		require.EqualError(t, Unmarshal([]byte(text), new(int64)), "1:1: want a whole number", text)
	}
	require.EqualError(t, Unmarshal([]byte("9223372036854775808"), new(int64)), "1:1: the number is out of range")
	require.EqualError(t, Unmarshal([]byte("1e999"), new(float64)), "1:1: the number is out of range")
	require.EqualError(t, Unmarshal([]byte("nan"), new(float64)), "1:1: want a number")
}

func TestDecodeExplainsAnUnknownKey(t *testing.T) {
	type settings struct {
		TTL      string `yaml:"ttl"`
		Internal string
	}

	for file, want := range map[string]string{
		"tll: 1h": `1:1: unknown field "tll", want one of: ttl`,
		"'': 1h":  `1:1: unknown field, want one of: ttl`,
	} {
		require.EqualError(t, Unmarshal([]byte(file), new(settings)), want)
	}
}

// panicky stands for a bug anywhere below Decode.
type panicky struct{}

func (*panicky) UnmarshalText(text []byte) error { panic(string(text)) }

func TestAPanicBecomesAnErrorWithoutTheFilesContent(t *testing.T) {
	decodeErr := Unmarshal([]byte("hunter2"), new(panicky))
	_, editErr := Edit([]byte("hunter2"), func(root *yaml.Node) error { return new(panicky).UnmarshalText([]byte(root.Value)) })

	for _, err := range []error{decodeErr, editErr} {
		bug, ok := errors.AsType[*PanicError](err)
		require.True(t, ok, "%v", err)
		require.Contains(t, bug.Stack, "UnmarshalText")
		require.NotContains(t, bug.Error()+bug.Stack, "hunter2")
	}
}

func FuzzAFileIsReadOrRejectedWithAPosition(f *testing.F) {
	for file := range meanings {
		f.Add([]byte(file))
	}
	for file := range mistakes {
		f.Add([]byte(file))
	}

	f.Fuzz(func(t *testing.T, file []byte) {
		root, err := Parse(file)
		if err == nil {
			err = Decode(root, new(json.RawMessage))
		}
		if err != nil {
			mistake, ok := errors.AsType[*Error](err)
			require.True(t, ok, "%#v", err)
			require.Positive(t, mistake.Line)
			require.Positive(t, mistake.Column)
			return
		}

		if root != nil {
			walk(root, func(n *yaml.Node) { require.NotEqual(t, yaml.AliasNode, n.Kind) })
		}
	})
}
