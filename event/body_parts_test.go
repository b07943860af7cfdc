package event

import (
	"bytes"
	"io"
	"net/http"
	"strings"
	"testing"

	"github.com/klauspost/compress/zstd"
	"github.com/stretchr/testify/require"
)

type countedWork struct {
	io.Reader
	calls int
}

func (c *countedWork) Work(int) error { c.calls++; return nil }

func TestDecompressionLetsOthersRun(t *testing.T) {
	const parts = 24
	content := bytes.Repeat([]byte("abc"), parts*workPart/3)
	encoder, err := zstd.NewWriter(nil)
	require.NoError(t, err)
	body := &countedWork{Reader: bytes.NewReader(encoder.EncodeAll(content, nil))}
	got, err := readBody(http.Header{"Content-Encoding": {"zstd"}}, body, DefaultBodyBytes, "body")
	require.NoError(t, err)
	require.True(t, bytes.Equal(content, got))
	require.Greater(t, body.calls, parts/2)
}

func TestParsingLetsOthersRun(t *testing.T) {
	const parts = 24
	text, spaces := `"`+strings.Repeat("x", workPart)+`"`, strings.Repeat(" ", parts*workPart)
	event := `{"specversion":"1.0","id":"1","source":"/s","type":"t","data":` + text + "}"
	for name, c := range map[string]struct{ contentType, body string }{
		"lines":           {"application/x-ndjson", strings.Repeat(text+"\n", parts)},
		"empty lines":     {"application/x-ndjson", strings.Repeat("\n", parts*workPart)},
		"leading spaces":  {"application/x-ndjson", spaces + "1"},
		"trailing spaces": {"application/x-ndjson", "1" + spaces},
		"batch":           {"application/cloudevents-batch+json", "[" + strings.Repeat(event+",", parts) + event + "]"},
	} {
		body := &countedWork{Reader: strings.NewReader(c.body)}
		_, err := ParseHTTP(http.Header{"Content-Type": {c.contentType}}, body, Limits{}, Defaults{Source: "/s", Type: "t"}, func() string { return "1" })
		require.NoError(t, err, name)
		require.GreaterOrEqual(t, body.calls, parts, name)
	}
}
