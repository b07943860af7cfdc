package main

import (
	"strings"
	"testing"

	"github.com/stretchr/testify/require"

	"penstock/client/apitype"
)

func TestADifferenceShowsATransformAsAFileHasIt(t *testing.T) {
	const old = `"{\"text\": data.a}"`

	for to, want := range map[string]string{
		`"data.b"`: `  ~ emitters[e].transform: '{"text": data.a}' -> "data.b"` + "\n",
		`"{\n  \"b\": 1\n}\n"`: `  - emitters[e].transform: '{"text": data.a}'
  + emitters[e].transform: |
      {
        "b": 1
      }
`,
	} {
		var out strings.Builder
		printChange(&out, apitype.Change{Path: "emitters[e].transform", From: []byte(old), To: []byte(to)})
		require.Equal(t, want, out.String())
	}
}
