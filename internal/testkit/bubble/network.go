package bubble

import (
	"context"
	"net"
	"net/http"
	"net/http/httptest"
	"net/netip"
	"sync"
	"testing"

	"github.com/stretchr/testify/require"

	"penstock/internal/testkit/launch"
	"penstock/internal/testkit/simnet"
	"penstock/internal/vnet"
)

// networks has the machine of each test that runs in a bubble.
var networks sync.Map

type machine struct {
	net     *simnet.Net
	process *simnet.Process
}

var loopback = netip.MustParseAddr("127.0.0.1")

// connect gives the test one machine, with the address 127.0.0.1.
func connect(t *testing.T) {
	n := simnet.New(1)
	networks.Store(t, machine{net: n, process: n.Start(loopback)})
	t.Cleanup(func() { networks.Delete(t) })
}

// Network returns the network of the test's bubble, or the real one outside a bubble.
func Network(t testing.TB) vnet.Network {
	if n, ok := networks.Load(t); ok {
		return n.(machine).process
	}
	return vnet.OS
}

// Blackhole silently drops all further traffic of the connections that are open in the test's bubble.
func Blackhole(t testing.TB) {
	n, ok := networks.Load(t)
	require.True(t, ok, "the test does not run in a bubble")
	n.(machine).net.Blackhole(loopback, loopback)
}

// FreeAddr returns an unused address of the test's network, on loopback.
func FreeAddr(t testing.TB) string {
	if Network(t) == vnet.OS {
		return launch.FreeAddr(t)
	}
	l := Listen(t, "127.0.0.1:0")
	defer l.Close()
	return l.Addr().String()
}

// Listen opens a port of the test's network. It closes at the end of the test, at the latest.
func Listen(t testing.TB, addr string) net.Listener {
	t.Helper()
	l, err := Network(t).Listen(net.ListenConfig{}, addr)
	require.NoError(t, err)
	t.Cleanup(func() { _ = l.Close() })
	return l
}

// Dial connects over the test's network. The connection closes at the end of the test, at the latest.
func Dial(t testing.TB, addr string) net.Conn {
	t.Helper()
	c, err := Network(t).Dial(context.Background(), &net.Dialer{}, addr)
	require.NoError(t, err)
	t.Cleanup(func() { _ = c.Close() })
	return c
}

// Transport returns a new transport over the test's network. Its idle connections close at the end of the test.
func Transport(t testing.TB) *http.Transport {
	network := Network(t)
	transport := &http.Transport{DialContext: func(ctx context.Context, _, addr string) (net.Conn, error) {
		return network.Dial(ctx, &net.Dialer{}, addr)
	}}
	t.Cleanup(transport.CloseIdleConnections)
	return transport
}

// Client returns a client of the test's network that opens a connection for each request.
func Client(t testing.TB) *http.Client {
	transport := Transport(t)
	transport.DisableKeepAlives = true
	return &http.Client{Transport: transport}
}

// UnstartedServer is httptest.NewUnstartedServer on the test's network. The server closes at the end of the test.
func UnstartedServer(t testing.TB, h http.Handler) *httptest.Server {
	s := &httptest.Server{Listener: Listen(t, "127.0.0.1:0"), Config: &http.Server{Handler: h}}
	t.Cleanup(s.Close)
	return s
}

// Server returns a started UnstartedServer. Its own Client method knows only the real network.
func Server(t testing.TB, h http.Handler) *httptest.Server {
	s := UnstartedServer(t, h)
	s.Start()
	return s
}
