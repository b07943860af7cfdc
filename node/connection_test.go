package node

import (
	"bufio"
	"context"
	"io"
	"net"
	"net/http"
	"os"
	"runtime"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"penstock/internal/spec"
	"penstock/internal/testkit/bubble"
	"penstock/internal/testkit/sqsclient"
	"penstock/internal/testkit/systems"
	"penstock/node/config"
)

func TestAClientThatClosesItsSendingSideGetsItsResponse(t *testing.T) {
	bubble.Test(t, func(t *testing.T) {
		r := start(t, single(t))
		r.putChannel("orders")

		for _, path := range []string{"/v1/channels/orders/ledger", "/v1/channels", "/metrics", "/v1/channels/orders/events?wait=1m"} {
			for range 10 {
				c := bubble.Dial(t, r.cfg.Node.HTTP)
				require.NoError(t, c.SetDeadline(time.Now().Add(30*time.Second)), "a tail does not wait for a client that may have left")
				_, err := io.WriteString(c, "GET "+path+" HTTP/1.1\r\nHost: localhost\r\n\r\n")
				require.NoError(t, err)
				require.NoError(t, c.(interface{ CloseWrite() error }).CloseWrite())

				response, err := http.ReadResponse(bufio.NewReader(c), nil)
				require.NoError(t, err)
				require.Equal(t, 200, response.StatusCode, path)
				require.NoError(t, c.Close())
			}
		}

		r.stop()
		require.NoError(t, r.wait())
	})
}

func TestAStoppingNodeIsNotReadyButStillAccepts(t *testing.T) {
	bubble.Test(t, func(t *testing.T) {
		cfg := single(t)
		cfg.DrainDelay = spec.Duration(time.Hour)
		r := start(t, cfg)
		r.putChannel("orders")

		r.stop()
		require.Eventually(t, func() bool {
			code, _ := r.request("GET", "/readyz", "", nil)
			return code == 503
		}, 20*time.Second, 5*time.Millisecond)

		code, body := r.request("POST", "/v1/channels/orders/events", "application/json", strings.NewReader("1"))
		require.Equal(t, 200, code, body)

		close(r.hurry) // a second signal ends the delay
		require.NoError(t, r.wait())
		require.True(t, r.marker())
	})
}

func TestTheUnitLimitsMemoryAndHidesFilesAndProcesses(t *testing.T) {
	unit, err := os.ReadFile("../deploy/systemd/penstock.service")
	require.NoError(t, err)
	for _, line := range []string{`UMask=00[27]7`, `MemoryMax=\d+[G%]`, `ProtectProc=invisible`} {
		require.Regexp(t, "(?m)^"+line+"$", string(unit))
	}
}

func TestTheSQSPortServesTheProbesOfALoadBalancer(t *testing.T) {
	withQueues(t, 1, func(t *testing.T, q queues) {
		probe := func(path string) int {
			response, err := q.HTTP.Get(q.URL + path)
			require.NoError(t, err)
			require.NoError(t, response.Body.Close())
			return response.StatusCode
		}

		require.Equal(t, 200, probe("/healthz"))
		require.Equal(t, 200, probe("/readyz"))
		require.Equal(t, 403, probe("/v1/status"))

		q.nodes[0].stop()
		time.Sleep(time.Second)
		require.Equal(t, 200, probe("/healthz"))
		require.Equal(t, 503, probe("/readyz"))
	}, func(c *config.Config) { c.DrainDelay = spec.Duration(5 * time.Second) })
}

func TestBusyConnectionsEndAtTheirAgeAndNoRequestFailsOrDoubles(t *testing.T) {
	withQueues(t, 1, func(t *testing.T, q queues) {
		q.declare("", "")

		dials := map[string]int{}
		transport := bubble.Transport(t)
		dial := transport.DialContext
		transport.DialContext = func(ctx context.Context, network, address string) (net.Conn, error) {
			dials[address]++
			return dial(ctx, network, address)
		}
		q.HTTP = &http.Client{Transport: transport} // it retries no POST

		node := q.nodes[0].cfg.Node
		for range 150 {
			q.send("a")
			r, err := http.NewRequest("POST", "http://"+node.HTTP+"/v1/channels/c/events", strings.NewReader("1"))
			require.NoError(t, err)
			r.Header = http.Header{"Authorization": {"Bearer " + sqsclient.Token}, "Content-Type": {"application/json"}}
			response, err := q.HTTP.Do(r)
			require.NoError(t, err)
			_, _ = io.Copy(io.Discard, response.Body)
			require.Equal(t, 200, response.StatusCode)
			time.Sleep(time.Second)
		}

		// With a limits.connection_age of one minute, 150 seconds take three connections to each port.
		require.Equal(t, map[string]int{node.HTTP: 3, node.SQS: 3}, dials)
		require.Equal(t, "300 0 0", q.counts())
	})
}

func TestANewConnectionOvertakesAbandonedOnesOnBothPorts(t *testing.T) {
	systems.Only(t)

	// The budget grows with the cores. This many handshakes take it over a second.
	abandoned := 250 * runtime.GOMAXPROCS(0)
	const startOfHandshake = "\x16"

	withQueues(t, 1, func(t *testing.T, q queues) {
		for _, port := range []string{q.nodes[0].cfg.Node.HTTP, q.nodes[0].cfg.Node.SQS} {
			// Authenticate once, so that all connections of this address wait in the same queue.
			q.must("ListQueues", nil)
			var conns []net.Conn
			for range abandoned {
				conns = append(conns, bubble.Dial(t, port))
			}
			for _, c := range conns {
				_, err := io.WriteString(c, startOfHandshake)
				require.NoError(t, err)
				require.NoError(t, c.Close())
			}
			time.Sleep(100 * time.Millisecond)

			began := time.Now()
			response, err := q.HTTP.Get("http://" + port + "/healthz")
			require.NoError(t, err)
			require.NoError(t, response.Body.Close())
			require.Less(t, time.Since(began), 100*time.Millisecond)
		}
	}, func(c *config.Config) {
		c.Limits.Connections, c.Limits.ConnectionsPerAddress = 2*abandoned, 2*abandoned
		c.Limits.Header = spec.Duration(time.Minute)
	})
}

func TestAConnectionDoesNotExpireDuringAFlood(t *testing.T) {
	withQueues(t, 1, func(t *testing.T, q queues) {
		c := bubble.Dial(t, q.nodes[0].cfg.Node.HTTP)
		closes := func() bool {
			_, err := io.WriteString(c, "GET /v1/whoami HTTP/1.1\r\nHost: localhost\r\nAuthorization: Bearer "+sqsclient.Token+"\r\n\r\n")
			require.NoError(t, err)
			response, err := http.ReadResponse(bufio.NewReader(c), nil)
			require.NoError(t, err)
			return response.Close
		}
		require.False(t, closes())

		// The connection reaches its age, but then requests without a token flood the node.
		time.Sleep(time.Minute)
		for began := time.Now(); time.Since(began) < time.Second; {
			response, err := q.HTTP.Head("http://" + q.nodes[0].cfg.Node.HTTP + "/openapi.yaml")
			require.NoError(t, err)
			require.NoError(t, response.Body.Close())
		}
		require.False(t, closes())

		// It ends once the flood is over.
		time.Sleep(time.Second)
		require.True(t, closes())
	})
}
