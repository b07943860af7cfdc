package schema

import (
	"encoding/json"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"
)

func quoted(text string) string {
	b, _ := json.Marshal(text)
	return string(b)
}

func TestGeneratedPatternsMatchAsInECMAScript(t *testing.T) {
	x := func(n int) string { return strings.Repeat("x", n) }

	for _, c := range []struct {
		pattern        string
		valid, invalid []string
	}{
		{`^(?!^[-+.]*$)[+-]?0*\d*\.?\d*$`, []string{"1.50", "-.5", "7"}, []string{"", "-.", "1e3"}},
		{`^(?!\.)(?!.*\.\.)[\w.]+@(a|b)$`, []string{"x.y@a"}, []string{".x@a", "x..y@b", "x@c"}},
		{`^(?=.*\d)(?=a|b).{3}$`, []string{"a1c", "bc2"}, []string{"abc", "cb1", "a1"}},
		{`^(?![)|(]).\|$`, []string{"a|"}, []string{")|", "||"}},
		{`^[\u00C0-\u00FF]\u{1F600}\uD83D\uDE01$`, []string{"é😀😁"}, []string{"e😀😁"}},
		{`^\\u0041\u0042$`, []string{`\u0041B`}, []string{"AB"}},
		{`^[\u0000-\uD7FF\uE000-\uFFFF]*$`, []string{"aé"}, []string{"😀"}},
		{`^[a-z]{1,2048}$`, []string{x(1), x(1001), x(2048)}, []string{"", x(2049)}},
		{`^[^]|[a]\u0062`, []string{"\n"}, []string{""}},
		{`^\w{1200}$`, []string{x(1200)}, []string{x(1199), x(1201)}},
		{`^.{1001,}$`, []string{x(1001), x(3000)}, []string{x(1000)}},
	} {
		schema := `{"pattern":` + quoted(c.pattern) + `}`
		require.False(t, FitsFirstLevel([]byte(schema)), c.pattern)

		for _, text := range c.valid {
			require.True(t, accepts(t, schema, quoted(text)), "%s against %.20q", c.pattern, text)
		}
		for _, text := range c.invalid {
			require.False(t, accepts(t, schema, quoted(text)), "%s against %.20q", c.pattern, text)
		}
	}
}

func TestAPatternThatCannotBeTranslatedIsRefusedWithTheDialect(t *testing.T) {
	for _, pattern := range []string{
		`(?<=a)b`,
		`(a)\1`,
		`(?!a)b`,    // applies at every position
		`^a(?=b)`,   // not at the start
		`^(?!a)b|c`, // applies to one alternative only
		`^(?=a)?b`,
		`^(?=a`,
		`(ab){1001}`,
	} {
		_, err := Compile([]byte(`{"pattern":` + quoted(pattern) + `}`))
		require.ErrorContains(t, err, "the syntax of RE2", pattern)
	}
}

func TestThePartsOfAPatternShareItsLimit(t *testing.T) {
	_, err := Compile([]byte(`{"pattern":"^(?=a{4000})(?!b{4000}).{4000}"}`))
	require.ErrorContains(t, err, "instructions")
}
