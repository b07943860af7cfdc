package event

import (
	"bytes"
	"io"
	"net/http"
	"slices"
	"testing"

	"github.com/stretchr/testify/require"
)

// summedWork adds up the work that a body is asked for.
type summedWork struct {
	io.Reader
	bytes int
}

func (s *summedWork) Work(n int) error { s.bytes += n; return nil }

// Senders of webhooks wait for this work in one narrow queue, so a high estimate delays a burst by seconds.
func TestAGzipBodyAsksForTheWorkOfItsSizeAndNotOfTheLimit(t *testing.T) {
	h, plain := http.Header{"Content-Encoding": {"gzip"}}, bytes.Repeat([]byte("x"), 30_000)
	var work summedWork
	got, err := Decompress(h, gzipped(t, plain), &work, Limits{})
	require.NoError(t, err)
	require.Equal(t, plain, got)
	require.Equal(t, smallBody+len(plain), work.bytes)

	twice := slices.Concat(gzipped(t, plain), gzipped(t, plain)) // its end states only half of its size
	work.bytes = 0
	got, err = Decompress(h, twice, &work, Limits{})
	require.NoError(t, err)
	require.Len(t, got, 2*len(plain))
	require.Greater(t, work.bytes, DefaultBodyBytes)

	_, err = Decompress(h, twice, &work, Limits{BodyBytes: 50_000})
	require.ErrorContains(t, err, "50000 bytes after decompression")
}
