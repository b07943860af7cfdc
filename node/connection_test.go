package node

import (
	"bufio"
	"io"
	"net/http"
	"os"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"penstock/internal/spec"
	"penstock/internal/testkit/bubble"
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
