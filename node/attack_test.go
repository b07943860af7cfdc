package node

import (
	"io"
	"net"
	"net/http"
	"net/http/httptest"
	"os"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"penstock/fsm/command"
	"penstock/internal/testkit/launch"
	"penstock/node/config"
	"penstock/node/internal/testbed"
)

// holdConnections opens 100 connections from five loopback addresses, each with one request.
func holdConnections(t *testing.T, addr, request string, started func()) {
	for i := range 100 {
		d := net.Dialer{LocalAddr: &net.TCPAddr{IP: net.IPv4(127, 0, 0, byte(10+i%5))}}
		c, err := d.Dial("tcp", addr)
		require.NoError(t, err)
		t.Cleanup(func() { _ = c.Close() })
		_, err = io.WriteString(c, request)
		require.NoError(t, err)
		started()
	}
}

// This is tails.py, with and without a token, and its variant with idle connections.
func TestHole8WaitingTailsGiveWayToOtherClients(t *testing.T) {
	const limit = 64
	for _, attack := range []string{"/wait", "/wait?token=eve", "/?token=eve"} {
		t.Run(attack, func(t *testing.T) {
			l, err := net.Listen("tcp", "127.0.0.1:0")
			require.NoError(t, err)
			var waiting atomic.Int64
			arrived, finish := make(chan struct{}, 1), make(chan struct{})
			handler := http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
				arrived <- struct{}{}
				if r.URL.Path == "/wait" {
					waiting.Add(1)
					defer waiting.Add(-1)
					select {
					case <-r.Context().Done():
					case <-finish:
					}
				}
			})
			server := &httptest.Server{Listener: limitConnections(l, connLimits{limit, 4, limit, 0}), Config: &http.Server{
				ConnContext: connContext,
				Handler:     onConnection(handler, func(r *http.Request) string { return r.URL.Query().Get("token") }),
			}}
			server.Start()
			defer server.Close()
			release := sync.OnceFunc(func() { close(finish) })
			defer release()
			served := func() {
				select {
				case <-arrived:
				case <-time.After(20 * time.Second):
					require.Fail(t, "the request was refused")
				}
			}
			send := func(line string) net.Conn {
				c, err := net.Dial("tcp", l.Addr().String())
				require.NoError(t, err)
				t.Cleanup(func() { _ = c.Close() })
				_, err = io.WriteString(c, line+" HTTP/1.1\r\nHost: x\r\n\r\n")
				require.NoError(t, err)
				served()
				return c
			}
			honestTail, write := send("GET /wait?token=ada"), send("POST /wait?token=eve")
			holdConnections(t, l.Addr().String(), "GET "+attack+" HTTP/1.1\r\nHost: x\r\n\r\n", served)
			require.Equal(t, 200, readStatus(t, send("POST /?token=shop")))
			require.Eventually(t, func() bool { return waiting.Load() <= limit }, 20*time.Second, time.Millisecond)
			release()
			require.Equal(t, 200, readStatus(t, honestTail), "a client with few connections keeps them")
			require.Equal(t, 200, readStatus(t, write), "a write is never interrupted")
		})
	}
}

func TestHole11AnUnknownCommandHasAnExitCodeThatSystemdDoesNotRestart(t *testing.T) {
	for _, entry := range [][]byte{
		command.AppendEntry(nil, 1, [][]byte{{200, 1}}),
		command.AppendEntry(nil, 1, [][]byte{{byte(command.KindFeature), 200}}),
		command.AppendEntry(nil, 1, [][]byte{command.Encode(command.Feature{Level: 200})}),
		{200},
	} {
		b := testbed.New(t)
		_, err := stateMachine{b.Machine}.Apply(b.Applied()+1, 1, entry)
		require.Equal(t, 13, ExitCode(startError("cluster", err)), "%v", err)
	}
	unit, err := os.ReadFile("../deploy/systemd/penstock.service")
	require.NoError(t, err)
	require.Regexp(t, `(?m)^RestartPreventExitStatus=.*\b13\b`, string(unit))
}

func TestHole13ProfilesAreOffByDefaultAndRefuseWebPages(t *testing.T) {
	require.Empty(t, config.Default().Node.Debug)
	cfg := single(t)
	cfg.Node.Debug = launch.FreeAddr(t)
	r := start(t, cfg)
	for header, want := range map[string]int{
		"Host: localhost": 200, "Host: evil.example": 403, "Host: localhost\r\nOrigin: http://evil.example": 403,
	} {
		c, err := net.Dial("tcp", cfg.Node.Debug)
		require.NoError(t, err)
		_, err = io.WriteString(c, "GET /debug/pprof/goroutine?debug=2 HTTP/1.1\r\n"+header+"\r\n\r\n")
		require.NoError(t, err)
		require.Equal(t, want, readStatus(t, c), header)
		require.NoError(t, c.Close())
	}
	r.stop()
	require.NoError(t, r.wait())
}
