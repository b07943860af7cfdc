package certs

import (
	"context"
	"crypto/tls"
	"crypto/x509"
	"fmt"
	"io"
	"net"
	"net/http"
	"slices"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"penstock/internal/limit/semaphore"
)

// serve responds to each request with its protocol and its caller: plaintext, anonymous, or a certificate's name.
func serve(t *testing.T, port *Port) (addr string) {
	server := &http.Server{
		ReadHeaderTimeout: time.Minute,
		ConnContext: func(ctx context.Context, conn net.Conn) context.Context {
			if _, own := conn.(*net.TCPConn); !own {
				t.Errorf("ConnContext got a %T, so the connection limits would not find their connection", conn)
			}
			return ctx
		},
		Handler: http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
			caller := "anonymous"
			if r.TLS == nil {
				caller = "plaintext"
			} else if len(r.TLS.VerifiedChains) > 0 {
				caller = r.TLS.VerifiedChains[0][0].Subject.CommonName
			}
			fmt.Fprint(w, r.Proto, " ", caller)
		}),
	}
	l := must(net.Listen("tcp", "127.0.0.1:0"))
	var wg sync.WaitGroup
	wg.Go(func() { port.Serve(server, l, (*http.Server).Serve) })
	t.Cleanup(func() { server.Close(); wg.Wait() })
	return l.Addr().String()
}

// caller returns a function that gets a URL over one kept connection, and offers HTTP/2.
func caller(t *testing.T, own *Pair, cas ...*Authority) func(url string) (text string, closed bool) {
	cfg := &tls.Config{RootCAs: x509.NewCertPool()}
	for _, ca := range cas {
		cfg.RootCAs.AddCert(ca.signer.Leaf)
	}
	if own != nil {
		cfg.GetClientCertificate = alwaysPresent(new(must(tls.X509KeyPair(own.Cert, own.Key))))
	}
	c := &http.Client{Transport: &http.Transport{TLSClientConfig: cfg, ForceAttemptHTTP2: true, MaxConnsPerHost: 1}}
	t.Cleanup(c.CloseIdleConnections)
	return func(url string) (string, bool) {
		resp, err := c.Get(url)
		if err != nil {
			return "failed", true
		}
		defer resp.Body.Close()
		return string(must(io.ReadAll(resp.Body))), resp.Close
	}
}

func text(s string, _ bool) string { return s }

func newStore(t *testing.T, ca *Authority) (*Store, Directory) {
	dir := Directory(t.TempDir())
	return must(Open(install(t, dir, must(ca.Issue(Node, "n1", nil, tomorrow)), ca.Cert), n1)), dir
}

func TestTheHTTPPortServesAccordingToItsMode(t *testing.T) {
	ca := newCA()
	store, _ := newStore(t, ca)
	ada := must(ca.Issue(Client, "ada", nil, tomorrow))
	expired := must(ca.Issue(Client, "ada", nil, time.Now().Add(-time.Minute)))
	foreign := must(newCA().Issue(Client, "ada", nil, tomorrow))

	for mode, plain := range map[Mode]string{Accept: "HTTP/1.1 plaintext", Require: "This port requires TLS"} {
		port := NewPort(mode, store)
		addr := serve(t, port)
		silent := must(net.Dial("tcp", addr)) // must not hold up the others
		defer silent.Close()

		require.Contains(t, text(caller(t, nil)("http://"+addr)), plain)
		for own, want := range map[*Pair]string{
			nil:      "HTTP/1.1 anonymous",
			&ada:     "HTTP/1.1 ada",
			&expired: "failed",
			&foreign: "failed",
		} {
			require.Equal(t, want, text(caller(t, own, ca)("https://"+addr)), mode)
		}

		require.EqualValues(t, 1, port.Plaintext())
	}
}

func TestHTTPPortMayHaveASeparateCertificate(t *testing.T) {
	ca, public, dir := newCA(), newCA(), Directory(t.TempDir())
	files := install(t, dir, must(ca.Issue(Node, "n1", nil, tomorrow)), ca.Cert)
	require.NoError(t, dir.Write("web", must(public.Issue(Node, "web", nil, tomorrow))))
	files.HTTPCert, files.HTTPKey = dir.Cert("web"), dir.Key("web")
	addr := serve(t, NewPort(Require, must(Open(files, n1))))
	require.Equal(t, "HTTP/1.1 anonymous", text(caller(t, nil, public)("https://"+addr)))
}

func TestAKeptHTTPConnectionFollowsARotation(t *testing.T) {
	old, next := newCA(), newCA()
	store, dir := newStore(t, old)
	url := "https://" + serve(t, NewPort(Require, store))
	get := caller(t, new(must(old.Issue(Client, "ada", nil, tomorrow))), old, next)
	expect := func(want string, wantClosed bool) {
		t.Helper()
		got, closed := get(url)
		require.Equal(t, want, got)
		require.Equal(t, wantClosed, closed)
	}
	expect("HTTP/1.1 ada", false)

	own := must(next.Issue(Node, "n1", nil, tomorrow))
	install(t, dir, own, old.Cert, next.Cert)
	must(store.Reload())
	expect("HTTP/1.1 ada", true)
	expect("HTTP/1.1 ada", false)

	install(t, dir, own, next.Cert)
	must(store.Reload())
	expect("HTTP/1.1 anonymous", true)
	expect("failed", true)
}

func TestHandshakesAreBoundedInCPUTimeAndSize(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		store, _ := newStore(t, newCA())
		port := NewPort(Require, store)
		port.cpu = semaphore.NewFair(1, 1)
		start := func(client func(net.Conn)) chan error {
			near, far := net.Pipe()
			done := make(chan error, 1)
			go client(near)
			go func() {
				defer far.Close()
				_, _, err := port.AcceptNode(far, time.Now().Add(time.Second))
				done <- err
			}()
			synctest.Wait()
			return done
		}
		honest := func(c net.Conn) { port.DialNode(c, "n1") }

		stalled := []chan error{
			start(func(net.Conn) {}),
			start(func(c net.Conn) { c.Write([]byte{recordHandshake, 3, 1}) }),
			start(func(c net.Conn) { honest(deaf{c}) }),
		}
		require.Zero(t, port.cpu.Held(), "a stalled handshake holds no CPU slot")

		require.NoError(t, port.cpu.Acquire(t.Context(), "another handshake"))
		waiting := start(honest)
		require.Empty(t, waiting, "a handshake waits for a CPU slot")
		port.cpu.Release("another handshake")
		require.NoError(t, <-waiting)

		// Records of 16 KiB, which begin a ClientHello of 60 KiB.
		record := slices.Concat([]byte{recordHandshake, 3, 1, 0x40, 0, 1, 0, 0xf0, 0}, make([]byte, 16<<10-4))
		require.ErrorIs(t, <-start(func(c net.Conn) { c.Write(slices.Repeat(record, 3)) }), errHandshakeSize)
		for _, done := range stalled {
			require.ErrorContains(t, <-done, "timeout")
		}
		require.Zero(t, port.cpu.Held())
	})
}

func TestHandshakesThatWaitForTheCPUAreServedNewestFirst(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		cpu := semaphore.NewFair(1, 1)
		require.NoError(t, cpu.Acquire(t.Context(), "another handshake"))

		var served []int
		for i := range 3 {
			client, server := net.Pipe()
			go client.Write([]byte{recordHandshake})
			go func() {
				b := budget{ctx: t.Context(), cpu: cpu, source: "proxy", bytes: maxHandshakeBytes}
				must(b.read(server, make([]byte, 1)))
				served = append(served, i)
				b.release()
			}()
			synctest.Wait()
		}

		cpu.Release("another handshake")
		synctest.Wait()
		require.Equal(t, []int{2, 1, 0}, served)
	})
}

// deaf sends its ClientHello and never reads the response.
type deaf struct{ net.Conn }

func (deaf) Read([]byte) (int, error) { return 0, io.EOF }
