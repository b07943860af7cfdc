package listen

import (
	"errors"
	"io"
	"net"
	"net/http"
	"sync"
	"syscall"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
)

// The kernel establishes a connection before Accept takes it, and a proxy has sent its request by then.
func TestRetireServesTheConnectionsThatWaitInTheKernel(t *testing.T) {
	socket, err := net.Listen("tcp", "127.0.0.1:0")
	require.NoError(t, err)
	l := Limit(socket, Limits{Served: 1000, PerAddress: 1000})
	accept := http.HandlerFunc(func(w http.ResponseWriter, _ *http.Request) { w.Header().Set("Connection", "close") })
	server := &http.Server{ConnContext: ConnContext, Handler: Handler(accept, func(*http.Request) string { return "" })}
	defer server.Close()

	// Nothing accepts until the first connection has been refused.
	retired := make(chan struct{})
	retire := sync.OnceFunc(func() {
		go func() {
			defer close(retired)
			l.Retire(t.Context(), server)
		}()
	})
	var waiting []net.Conn
	for {
		c, err := net.Dial("tcp", socket.Addr().String())
		if errors.Is(err, syscall.ECONNREFUSED) {
			break
		}
		require.NoError(t, err)
		defer c.Close()

		_, err = io.WriteString(c, "POST /v1/channels/c/inbound HTTP/1.1\r\nHost: node\r\n\r\n")
		require.NoError(t, err)
		waiting = append(waiting, c)
		retire()
		time.Sleep(time.Millisecond) // so that the queue does not fill up
	}

	go func() { _ = Serve(server, l) }()
	for _, c := range waiting {
		require.Equal(t, http.StatusOK, readStatus(t, c))
	}
	<-retired
}
