package strictjson

import (
	"encoding/json"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"
)

type request struct {
	IDs    []string `json:"ids"`
	Reason string   `json:"reason"`
	Force  bool     `json:"force"`
}

func TestMistakesThatEncodingJSONIgnoresAreRejectedWithTheirPosition(t *testing.T) {
	for _, c := range []struct{ text, want string }{
		{`{"ids":["a"]}{"ids":["b"]}`, `1:14: unexpected data after the JSON value`},
		{"{\"ids\":[\"a\"]}\n{\"ids\":[\"b\"]}\n", `2:1: unexpected data after the JSON value`},
		{`{"ids":["a"]} rubbish`, `1:15: unexpected data`},
		{`{"ids":["a"]}]`, `1:14: unexpected data`},
		{"{\n  \"force\": true,\n  \"dryrun\": true}", `3:3: unknown key "dryrun"`},
		{`{"ids":["a"],"ids":["b"]}`, `1:14: the key "ids" is given twice`},
		{`{"ids":["a"],"IDs":["b"]}`, `1:14: the key "IDs" is given twice`},
		{`{"reason": 5}`, `1:13: reason: a JSON number, want string`},
		{`{"ids":`, `1:8: the JSON text is incomplete`},
		{`{"ids":["a"}`, `1:12: invalid character`},
		{`{"ids" "a"}`, `1:8: invalid character`},
		{`{“ids”:[]}`, `1:2: invalid character '“'`},
		{`{} é`, `1:4: unexpected data`},
		{`["a"]`, `1:1: want a JSON object`},
		{`null`, `1:1: want a JSON object`},
		{`{"ids":` + strings.Repeat("[", 200) + strings.Repeat("]", 200) + `}`, `nested deeper`},
	} {
		err := Decode([]byte(c.text), new(request))
		require.ErrorContains(t, err, c.want, c.text)
		require.ErrorAs(t, err, new(*Error), c.text)
	}
}

func TestOneObjectIsDecodedAndEmptyInputChangesNothing(t *testing.T) {
	got := request{Reason: "before"}
	require.NoError(t, Decode([]byte(" \r\n"), &got))
	require.NoError(t, Decode(nil, &got))
	require.Equal(t, "before", got.Reason)
	require.NoError(t, Decode([]byte(" {\"ids\": [\"a\", \"b\"], \"force\": true}\n\t"), &got))
	require.Equal(t, request{IDs: []string{"a", "b"}, Reason: "before", Force: true}, got)
}

// encoding/json also accepts every accepted input, with the same result.
func FuzzDecode(f *testing.F) {
	for _, s := range []string{`{"ids":["a"]}`, `{"ids":["a"]}{}`, `{"a\"b":1}`, `{"ids":[],"reason":"\ud800"}`, " ", `{"x":{"x":1}}`} {
		f.Add([]byte(s))
	}
	f.Fuzz(func(t *testing.T, b []byte) {
		var got, want request
		if Decode(b, &got) != nil || len(strings.TrimSpace(string(b))) == 0 {
			return
		}
		require.NoError(t, json.Unmarshal(b, &want))
		require.Equal(t, want, got)
	})
}
