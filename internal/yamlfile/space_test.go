package yamlfile

import (
	"testing"

	"github.com/stretchr/testify/require"
)

func TestAnErrorNamesTheSpaceThatYAMLDoesNotTake(t *testing.T) {
	for file, want := range map[string]string{
		"a:\n\tb: 1\n":                            "2:1: found a tab",
		"```yaml\na: 1\n```\n":                    "1:1: found a code fence",
		"a:\r\n\t- b\r\n":                         "2:1: found a tab",
		"- a:\u00A01\n\n  # note\n  b: 2\n":       "1:5: found a no-break space (U+00A0)",
		"a: 1\nb:\u00A02\n":                       "2:3: found a no-break space (U+00A0)",
		"a:\n\u00A0\u00A0b: 1\n":                  "2:1: found a no-break space (U+00A0)",
		"a:\n  -\u00A0b\n":                        "2:3: found a no-break space (U+00A0)",
		"a:\n  type:\u00A0string\n":               "2:3: found a no-break space (U+00A0)",
		"a: https://example.com/\u00A0\n":         "1:4: found a no-break space (U+00A0)",
		"a: [b,\u3000c]\n":                        "1:7: found a special space (U+3000)",
		"\uFEFFa: 1\n\uFEFFb: 2\n":                "2:1: found a byte order mark (U+FEFF)",
		"a: |\n  Total:\u00A05\nb: 1\n c: d: e\n": "4:3: mapping values are not allowed",
	} {
		_, err := Parse([]byte(file))
		require.ErrorContains(t, err, want, "%q", file)
	}
}

func TestAnErrorSuggestsUTF16WithoutAMark(t *testing.T) {
	for _, file := range []string{"a\x00:\x00", "\x00a\x00:"} {
		_, err := Parse([]byte(file))
		require.ErrorContains(t, err, "UTF-16", "%q", file)
	}
}

func TestANoBreakSpaceInATextStays(t *testing.T) {
	for file, want := range map[string]string{
		"a: 5\u00A0km # so\u00A0far\n": "5\u00A0km",
		"a: '\u00A0km'\n":              "\u00A0km",
		"a: |-\n  Total:\u00A05\n":     "Total:\u00A05",
	} {
		root, err := Parse([]byte(file))
		require.NoError(t, err, "%q", file)
		require.Equal(t, want, Lookup(root, "a").Value)
	}
}
