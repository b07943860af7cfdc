// Package testbucket starts S3 servers on loopback for tests. Each has one empty bucket, and ends with its test.
package testbucket

import (
	"bytes"
	"encoding/pem"
	"io"
	"log"
	"net"
	"net/http"
	"net/http/httptest"
	"net/http/httputil"
	"net/url"
	"os"
	"os/exec"
	"path/filepath"
	"sync/atomic"
	"testing"
	"time"

	"github.com/johannesboyne/gofakes3"
	"github.com/johannesboyne/gofakes3/backend/s3mem"
	"github.com/stretchr/testify/require"
)

// Name is the name of the bucket.
const Name = "events"

const accessKey, secretKey = "test", "test-secret"

// Env gives the AWS SDK the servers' credentials, and keeps it away from those of the machine.
var Env = []string{
	"AWS_ACCESS_KEY_ID=" + accessKey, "AWS_SECRET_ACCESS_KEY=" + secretKey, "AWS_SESSION_TOKEN=", "AWS_PROFILE=",
	"AWS_REGION=us-east-1", "AWS_EC2_METADATA_DISABLED=true", "AWS_CONFIG_FILE=" + os.DevNull, "AWS_SHARED_CREDENTIALS_FILE=" + os.DevNull,
}

// Fault handles a request in place of the server. It may pass the request on.
type Fault func(w http.ResponseWriter, r *http.Request, server http.Handler)

// Server is an S3 server behind a proxy that injects faults.
type Server struct {
	URL     string
	handler http.Handler
	fault   atomic.Pointer[Fault]
	// Kill ends the server's process at once, and Restart starts it again on the same files. Both are nil for InMemory.
	Kill, Restart func()
}

// BodyOf returns the body of a request in a Fault, and leaves it readable.
func BodyOf(r *http.Request) []byte {
	body, _ := io.ReadAll(r.Body) // it is in memory
	r.Body = io.NopCloser(bytes.NewReader(body))
	return body
}

// Inject sets the fault for all later requests; nil ends it.
func (s *Server) Inject(f Fault) { s.fault.Store(&f) }

func serve(t testing.TB, server http.Handler) *Server {
	s := &Server{}
	s.Inject(nil)
	web := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		body, err := io.ReadAll(r.Body)
		if err != nil {
			panic(http.ErrAbortHandler)
		}
		r.Body = io.NopCloser(bytes.NewReader(body))

		if fault := *s.fault.Load(); fault != nil {
			fault(w, r, server)
			return
		}
		server.ServeHTTP(w, r)
	}))
	t.Cleanup(web.Close)
	s.URL, s.handler = web.URL, web.Config.Handler
	return s
}

// ServeTLS also serves the bucket over HTTPS. It returns that URL, and a file for AWS_CA_BUNDLE.
func (s *Server) ServeTLS(t testing.TB) (endpoint, caFile string) {
	web := httptest.NewTLSServer(s.handler)
	t.Cleanup(web.Close)

	caFile = filepath.Join(t.TempDir(), "ca.pem")
	require.NoError(t, os.WriteFile(caFile, pem.EncodeToMemory(&pem.Block{Type: "CERTIFICATE", Bytes: web.Certificate().Raw}), 0o600))
	return web.URL, caFile
}

// InMemory starts gofakes3 in this process.
func InMemory(t testing.TB) *Server {
	backend := s3mem.New()
	require.NoError(t, backend.CreateBucket(Name))
	return serve(t, gofakes3.New(backend).Server())
}

// Versity starts the given versitygw program on a free address. It checks signatures and keeps objects in files.
func Versity(t testing.TB, program, addr string) *Server {
	dir := t.TempDir()
	require.NoError(t, os.Mkdir(filepath.Join(dir, Name), 0o700))
	cmd := exec.Command(program, "-p", addr, "-a", accessKey, "-s", secretKey, "-q", "--keep-alive", "posix", dir)
	cmd.Stderr = os.Stderr
	return behindProxy(t, cmd, addr)
}

// behindProxy starts an S3 server that listens on addr, and puts the fault-injecting proxy in front of it.
func behindProxy(t testing.TB, program *exec.Cmd, addr string) *Server {
	var cmd *exec.Cmd
	start := func() {
		cmd = &exec.Cmd{Path: program.Path, Args: program.Args, Env: program.Env, Stderr: program.Stderr}
		require.NoError(t, cmd.Start(), "make test-systems installs it")
		require.Eventually(t, func() bool {
			conn, err := net.Dial("tcp", addr)
			return err == nil && conn.Close() == nil
		}, time.Minute, 20*time.Millisecond, "the store listens")
	}
	kill := func() {
		if cmd.Process != nil {
			_ = cmd.Process.Kill()
			_ = cmd.Wait()
		}
	}

	t.Cleanup(kill)
	start()

	proxy := httputil.NewSingleHostReverseProxy(&url.URL{Scheme: "http", Host: addr})
	proxy.Transport = &http.Transport{MaxIdleConnsPerHost: 64}
	proxy.ErrorLog = log.New(io.Discard, "", 0)

	s := serve(t, proxy)
	s.Kill = kill
	s.Restart = start
	return s
}
