package testtable

import (
	"io"
	"log"
	"net"
	"net/http"
	"net/http/httputil"
	"net/url"
	"os"
	"os/exec"
	"path/filepath"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"penstock/internal/testkit/launch"
)

// startDynalite returns a handler that passes requests to a new process.
func startDynalite(t testing.TB) http.Handler {
	program := filepath.Join(filepath.Dir(os.Getenv("PENSTOCK_BINARY")), "servers/dynalite/node_modules/.bin/dynalite")
	addr := launch.FreeAddr(t)
	host, port, _ := net.SplitHostPort(addr)
	p, err := launch.Start(exec.Command(program, "--host", host, "--port", port, "--createTableMs", "0"), filepath.Join(t.TempDir(), "log"))
	require.NoError(t, err, "make test-systems installs dynalite and sets PENSTOCK_BINARY")
	t.Cleanup(p.Kill)

	require.Eventually(t, func() bool {
		conn, err := net.Dial("tcp", addr)
		return err == nil && conn.Close() == nil
	}, time.Minute, 20*time.Millisecond, "dynalite does not listen")

	proxy := httputil.NewSingleHostReverseProxy(&url.URL{Scheme: "http", Host: addr})
	proxy.Transport = &http.Transport{DisableKeepAlives: true}
	proxy.ErrorLog = log.New(io.Discard, "", 0)
	return proxy
}
