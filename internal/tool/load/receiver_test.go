package load

import (
	"bytes"
	"io"
	"net"
	"net/http"
	"sync"
	"testing"

	"github.com/stretchr/testify/require"
)

func TestReceiverTakesBodiesOfAllSizes(t *testing.T) {
	l, err := net.Listen("tcp", "127.0.0.1:0")
	require.NoError(t, err)

	var mu sync.Mutex
	got := map[string]int64{}
	r := &Receiver{Took: func(path string, size int64) {
		mu.Lock()
		defer mu.Unlock()
		got[path] += size
	}}
	served := make(chan error, 1)
	go func() { served <- r.Serve(l) }()

	transport := &http.Transport{MaxConnsPerHost: 2}
	client := &http.Client{Transport: transport}
	want := map[string]int64{}
	var wg sync.WaitGroup

	for path, size := range map[string]int{"/none": 0, "/small": 10, "/page": 4096, "/large": 3 << 20} {
		want[path] = 6 * int64(size)
		for i := range 6 {
			wg.Go(func() {
				var body io.Reader = bytes.NewReader(make([]byte, size))
				if i == 0 {
					body = io.MultiReader(body) // of unknown length: in chunks
				}
				resp, err := client.Post("http://"+l.Addr().String()+path, "text/plain", body)
				if err != nil {
					t.Errorf("%s: %v", path, err)
					return
				}
				resp.Body.Close()
				if resp.StatusCode != http.StatusOK {
					t.Errorf("%s: %s", path, resp.Status)
				}
			})
		}
	}
	wg.Wait()
	require.Equal(t, want, got)

	require.NoError(t, l.Close())
	require.NoError(t, <-served, "it hangs up on the idle connections")
	transport.CloseIdleConnections()
}
