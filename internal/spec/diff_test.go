package spec

import (
	"fmt"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"
)

func TestTheDifferenceOfTwoSpecsIsByField(t *testing.T) {
	a := parseOne(t, minimal)
	require.Empty(t, Diff(&a, &a))

	b := parseOne(t, minimal+"  schema: {type: object}\n  retention: {keep: 2h}\n")
	b.Emitters = append(b.Emitters, Emitter{Name: "new", Kind: KindStdout, Stdout: &Stdout{}})
	b.complete = false
	b.ApplyDefaults()

	var lines []string
	for _, c := range Diff(&a, &b) {
		lines = append(lines, c.String())
	}
	text := strings.Join(lines, "\n")
	require.Contains(t, text, `~ retention.keep: "72h" -> "2h"`)
	require.Contains(t, text, `+ schema: {"type":"object"}`)
	require.Contains(t, text, `+ emitters[new]: {`)
	require.Len(t, lines, 3, text)

	c := b
	c.Emitters = nil
	text = fmt.Sprint(Diff(&b, &c))
	require.Contains(t, text, "- emitters[new]: {")

	for i := range b.Emitters {
		e := b.Emitters[i]
		e.Retry.TTL *= 2
		c.Emitters = append(c.Emitters, e)
	}
	require.Contains(t, fmt.Sprint(Diff(&b, &c)), `~ emitters[new].retry.ttl: "75h" -> "150h"`)

	require.NotEmpty(t, Diff(nil, &b))
}
