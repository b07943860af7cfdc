package event

import (
	"bytes"
	"io"
	"net/http"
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
	content := bytes.Repeat([]byte("abc"), parts*inflatePart/3)
	encoder, err := zstd.NewWriter(nil)
	require.NoError(t, err)
	body := &countedWork{Reader: bytes.NewReader(encoder.EncodeAll(content, nil))}
	got, err := readBody(http.Header{"Content-Encoding": {"zstd"}}, body, DefaultBodyBytes, "body")
	require.NoError(t, err)
	require.True(t, bytes.Equal(content, got))
	require.Greater(t, body.calls, parts/2)
}
