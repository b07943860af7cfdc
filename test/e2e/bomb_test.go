package e2e

import (
	"bytes"
	"compress/gzip"
	"context"
	"net/http"
	"sync"
	"testing"

	"github.com/klauspost/compress/zstd"
	"github.com/stretchr/testify/require"

	"penstock/client"
	"penstock/internal/testkit/systems"
)

// gzipOf compresses n bytes of a JSON string that is all one letter.
func gzipOf(t *testing.T, n int) []byte {
	var b bytes.Buffer
	w := gzip.NewWriter(&b)
	piece := bytes.Repeat([]byte("a"), 1<<20)
	_, err := w.Write([]byte{'"'})
	require.NoError(t, err)
	for range n >> 20 {
		_, err = w.Write(piece)
		require.NoError(t, err)
	}
	require.NoError(t, w.Close())
	return b.Bytes()
}

func zstdOf(t *testing.T, n int) []byte {
	var b bytes.Buffer
	w, err := zstd.NewWriter(&b)
	require.NoError(t, err)
	for range n >> 20 {
		_, err = w.Write(bytes.Repeat([]byte("a"), 1<<20))
		require.NoError(t, err)
	}
	require.NoError(t, w.Close())
	return b.Bytes()
}

// bomb posts an encoded body.
func (a *abuse) bomb(t *testing.T, p *process, token, encoding string, body []byte) (int, string) {
	t.Helper()
	return postEncoded(t, p, token, encoding, body, false)
}

func postEncoded(t *testing.T, p *process, token, encoding string, body []byte, chunked bool) (int, string) {
	t.Helper()
	req, err := http.NewRequest("POST", "http://"+p.HTTP+"/v1/channels/orders/events", bytes.NewReader(body))
	require.NoError(t, err)
	if chunked {
		req.ContentLength = -1
	}
	req.Header.Set("Content-Type", "application/json")
	req.Header.Set("Content-Encoding", encoding)
	if token != "" {
		req.Header.Set("Authorization", "Bearer "+token)
	}
	return roundTrip(t, req)
}

// The size limit applies while the node decodes. It returns 413 as soon as the decoded bytes pass the limit. Allocations
// stay bounded for 10 requests at once, with and without credentials. An unknown encoding gets 415, a wrong
// checksum gets 400, and nothing is stored.
func TestCompressionBombsAreRejectedWhileDecoding(t *testing.T) {
	systems.Only(t)
	t.Parallel()
	g, k := startGuarded(t, options{Size: 1, Single: true}, oneOfEach)
	p, ctx := g.nodes[0], context.Background()
	_, err := g.client().PutChannel(ctx, "orders", channelSpec("orders", ""), client.PutOptions{})
	require.NoError(t, err)

	const limit, parallel = 4 << 20, 10
	large := scale(t, 2<<30, 256<<20)

	inner := gzipOf(t, 64<<20)
	var nested bytes.Buffer
	w := gzip.NewWriter(&nested)
	_, err = w.Write(inner)
	require.NoError(t, err)
	require.NoError(t, w.Close())

	wrong := bytes.Clone(gzipOf(t, 0))
	small := bytes.Buffer{}
	w = gzip.NewWriter(&small)
	_, err = w.Write([]byte(`{"n":1}`))
	require.NoError(t, err)
	require.NoError(t, w.Close())
	// A gzip stream ends with four bytes of checksum and four bytes of length.
	badSum := bytes.Clone(small.Bytes())
	badSum[len(badSum)-8] ^= 1

	for _, c := range []struct {
		name, encoding string
		body           []byte
		want           int
	}{
		{"gzip of 128 MiB", "gzip", gzipOf(t, 128<<20), 413},
		{"gzip of much more", "gzip", gzipOf(t, large), 413},
		{"zstd of 128 MiB", "zstd", zstdOf(t, 128<<20), 413},
		{"gzip in gzip, said once", "gzip", nested.Bytes(), 400},
		{"gzip in gzip, said twice", "gzip, gzip", nested.Bytes(), 415},
		{"cut off", "gzip", small.Bytes()[:small.Len()-1], 400},
		{"no JSON in it", "gzip", wrong, 400},
		{"wrong checksum", "gzip", badSum, 400},
		{"unknown encoding", "br", small.Bytes(), 415},
		{"deflate", "deflate", small.Bytes(), 415},
	} {
		for _, chunked := range []bool{false, true} {
			before := p.allocated()
			var wg sync.WaitGroup
			for range parallel {
				wg.Go(func() {
					status, response := postEncoded(t, p, k.tokens["producer"], c.encoding, c.body, chunked)
					if status != c.want && (status != 429 || c.want != 413) { // admission counts the most that a compressed body may be
						t.Errorf("%s: %d %s", c.name, status, response)
					}
				})
				wg.Go(func() {
					if status, response := postEncoded(t, p, "", c.encoding, c.body, chunked); status != 401 {
						t.Errorf("%s without a token: %d %s", c.name, status, response)
					}
				})
			}
			wg.Wait()
			require.Less(t, p.allocated()-before, int64(4*limit*parallel), c.name)
		}
	}

	ledger, err := g.client().Ledger(ctx, "orders")
	require.NoError(t, err)
	require.Zero(t, ledger.Accepted, "nothing was stored")

	status, response := postEncoded(t, p, k.tokens["producer"], "gzip", small.Bytes(), true)
	require.Equal(t, 200, status, response)
}
