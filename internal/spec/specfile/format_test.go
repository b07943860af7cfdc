package specfile

import (
	"encoding/json"
	"fmt"
	"math/rand/v2"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"

	"penstock/internal/humanize"
	"penstock/internal/spec"
)

func TestAValueIsWrittenWithTheFewestEscapes(t *testing.T) {
	for text, want := range map[string]string{
		"billing":                   `billing`,
		"true":                      `"true"`,
		"data.n > 5":                `"data.n > 5"`,
		`{"text": data.text}`:       `'{"text": data.text}'`,
		`{"text": "🎉 " + data.a}`:   `'{"text": "🎉 " + data.a}'`,
		`data.id.matches(r"\d")`:    `'data.id.matches(r"\d")'`,
		`{"text": "it's"}`:          "|-\n  {\"text\": \"it's\"}",
		"{\n  \"a\": 1\n}\n":        "|\n  {\n    \"a\": 1\n  }",
		"\"a\u202egnp.exe\"":        `"\"a\u202egnp.exe\""`,
		"می\u200cخواهم":             `"می\u200cخواهم"`,
		"a tag \U000e0067 is\nhere": `"a tag \U000e0067 is\nhere"`,
	} {
		value, err := json.Marshal(text)
		require.NoError(t, err)
		require.Equal(t, want, FormatValue(value))
	}
}

func TestADeeplyNestedValueStaysJSON(t *testing.T) {
	value := strings.Repeat(`{"a":`, 90) + "[" + strings.Repeat("0,", 100) + "0]" + strings.Repeat("}", 90)
	require.Equal(t, value, FormatValue([]byte(value)))
}

// awkwardPieces have a meaning in YAML, in JSON or in a file's variables, or can't be seen.
var awkwardPieces = []string{
	"a", "data.n", "0", "1e3", "0o7", "1_0", "true", "null", "no", "2001-01-01", "~", "<<", "=", "---", "...", "%TAG",
	" ", "  ", "\t", "\n", "\n", "\n\n", "\r", `"`, `"`, "'", `\`, `\u200c`, "#", " #", ":", ": ", "- ", "?", "|", ">", "&a", "*a", "!", "%", "@", "`",
	"{", "}", "[", "]", ",", "$(A)", "$$(A)", "$", "é", "خ", "🎉", "\x00", "\x1b", "\x7f", "\u0085", "\u009f", "\u00a0", "\u00ad",
	"\u200b", "\u200c", "\u2028", "\u202e", "\u3000", "\ufeff", "\ufffd", "\ue000", "\ue000000041", "\uffff", "\U000e0067",
}

func awkwardText(random *rand.Rand) string {
	var text strings.Builder
	for range random.IntN(7) {
		text.WriteString(awkwardPieces[random.IntN(len(awkwardPieces))])
	}
	return text.String()
}

func TestEveryFormOfAFileMeansTheStoredChannel(t *testing.T) {
	formats := map[string]func(json.RawMessage) ([]byte, error){
		"whole": Format,
		"short": FormatShort,
		"JSON":  func(channel json.RawMessage) ([]byte, error) { return FormatJSON(channel), nil },
	}

	for seed := range uint64(300) {
		random := rand.New(rand.NewPCG(seed, 0))
		text := func() string { return awkwardText(random) }
		declared, err := json.Marshal(map[string]any{
			"name": "c", "semantics": "at-least-once", "order": "none",
			"schema":   map[string]any{"properties": map[string]any{text(): map[string]any{"enum": []any{text(), []any{text()}}}}},
			"emitters": []any{map[string]any{"name": "e", "kind": "stdout", "types": []string{text()}, "filter": text(), "transform": text()}},
		})
		require.NoError(t, err)
		stored, err := spec.ParseJSON(declared)
		require.NoError(t, err, "seed %d", seed)

		for name, format := range formats {
			file, err := format(stored.Canonical())
			context := fmt.Sprintf("seed %d, %s:\n%s", seed, name, file)
			require.NoError(t, err, context)
			require.False(t, strings.ContainsFunc(string(file), humanize.Hidden), context)

			file, err = Variables{}.Expand(EscapeVariables(file))
			require.NoError(t, err, context)
			reopened, err := spec.ParseYAML(file)
			require.NoError(t, err, context)
			require.Equal(t, string(stored.Canonical()), string(reopened[0].Canonical()), context)
		}
	}
}

func TestANumberReopensAsTheSameNumber(t *testing.T) {
	for _, number := range []string{"-0.0", "-0", "0.0", "-0e0", "1.0", "1.10", "1e21"} {
		file := "channels:\n- {name: c, semantics: at-least-once, order: none, schema: {minimum: " + number + "}}"
		_, sent, err := ToJSON([]byte(file))
		require.NoError(t, err)
		stored, err := spec.ParseJSON(sent)
		require.NoError(t, err)
		require.Equal(t, string(sent), string(stored.Canonical()), number)

		exported, err := Format(stored.Canonical())
		require.NoError(t, err)
		_, sentAgain, err := ToJSON(exported)
		require.NoError(t, err)
		require.Equal(t, string(sent), string(sentAgain), number)
	}
}
