package workload

import (
	"context"
	"io"
	"net"
	"net/http"
	"strings"
	"sync/atomic"
	"syscall"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"penstock/internal/testkit/bubble"
	"penstock/jepsen/client"
	"penstock/jepsen/history"
)

func TestAWorkerAcknowledgesAtAnotherNodeIfAPortIsClosed(t *testing.T) {
	bubble.Test(t, func(t *testing.T) {
		var arrived atomic.Int32
		server := bubble.Server(t, http.HandlerFunc(func(w http.ResponseWriter, _ *http.Request) {
			arrived.Add(1)
			_, _ = io.WriteString(w, "{}")
		}))
		dial := bubble.Transport(t).DialContext
		holder := client.NewDial("n1", server.URL, time.Second, func(ctx context.Context, network, _ string) (net.Conn, error) {
			return dial(ctx, network, strings.TrimPrefix(server.URL, "http://"))
		})
		defer holder.Close()
		standby := client.NewDial("n2", server.URL, time.Second, func(context.Context, string, string) (net.Conn, error) {
			return nil, syscall.ECONNREFUSED
		})
		env := &Env{Clients: []*client.Client{holder, standby}, Clock: history.NewClock(), Dir: t.TempDir()}
		rec, err := env.recorder("worker")
		require.NoError(t, err)

		for range 20 {
			(&queueUser{recorder: rec}).acknowledge(t.Context(), []history.Seen{{ID: "a"}}, "handle")
		}
		require.EqualValues(t, 20, arrived.Load())
		require.NoError(t, rec.out.Close())
	})
}
