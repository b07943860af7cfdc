package certs

import (
	"context"
	"crypto/tls"
	"errors"
	"fmt"
	"io"
	"net"
	"net/http"
	"sync"
	"time"
)

// Serve calls serve, which is like http.Server.Serve, with the port's mode applied. It speaks HTTP/1.1 only. A
// handshake must finish within server.ReadHeaderTimeout, which must be set. The listener must limit the number of open
// connections.
//
// Serve wraps the server's Handler and ConnContext. ConnContext still gets the listener's own connections.
// Request.TLS is nil for plaintext. Its VerifiedChains are empty unless the client's certificate is valid now.
func (p *Port) Serve(server *http.Server, listener net.Listener, serve func(*http.Server, net.Listener) error) error {
	server.Protocols = new(http.Protocols)
	server.Protocols.SetHTTP1(true)
	if p.Mode() == Off {
		return serve(server, listener)
	}

	connContext := server.ConnContext
	server.ConnContext = func(ctx context.Context, conn net.Conn) context.Context {
		if secure, ok := conn.(*tls.Conn); ok {
			conn = secure.NetConn()
		}
		in := conn.(*incoming)
		if connContext != nil {
			ctx = connContext(ctx, in.Conn)
		}
		return context.WithValue(ctx, incomingKey{}, in)
	}
	server.Handler = p.closeStaleConns(server.Handler)

	l := &httpListener{Listener: listener, port: p, server: server, ready: make(chan accepted)}
	l.ctx, l.cancel = context.WithCancel(context.Background())
	l.wg.Go(l.run)
	defer l.wg.Wait()
	return serve(server, l) // closes l
}

type incomingKey struct{}

// closeStaleConns wraps a handler so that no connection outlives its certificates. After a rotation, the server closes the
// connection once it has sent the next response, so the client reconnects without losing a request.
func (p *Port) closeStaleConns(next http.Handler) http.Handler {
	return http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		in := r.Context().Value(incomingKey{}).(*incoming)
		current := p.Current()
		if r.TLS != nil && in.own != current {
			w.Header().Set("Connection", "close")
		}

		if len(in.chains) > 0 {
			state := *r.TLS
			if trusted(current.clientCAs, in.chains, time.Now()) {
				state.VerifiedChains = in.chains
			} else {
				state.PeerCertificates = nil
				w.Header().Set("Connection", "close")
			}
			r = r.WithContext(r.Context())
			r.TLS = &state
		}

		next.ServeHTTP(w, r)
	})
}

// httpListener returns connections after their handshake. tls.NewListener cannot also serve plaintext, and does
// not limit the work of handshakes.
type httpListener struct {
	net.Listener
	port   *Port
	server *http.Server
	ready  chan accepted
	ctx    context.Context
	cancel context.CancelFunc
	wg     sync.WaitGroup
}

type accepted struct {
	conn net.Conn
	err  error
}

func (l *httpListener) run() {
	for l.ctx.Err() == nil {
		conn, err := l.Listener.Accept()
		if err != nil {
			// Leave it to the server to back off or to close the listener.
			l.deliver(accepted{err: err})
			continue
		}

		l.wg.Go(func() {
			ready, err := l.handshake(conn)
			if err != nil && l.server.ErrorLog != nil {
				l.server.ErrorLog.Printf("http: connection from %s rejected: %v", conn.RemoteAddr(), err)
			}
			if err != nil || !l.deliver(accepted{conn: ready}) {
				conn.Close()
			}
		})
	}
}

func (l *httpListener) handshake(conn net.Conn) (net.Conn, error) {
	defer context.AfterFunc(l.ctx, func() { conn.Close() })()

	in := &incoming{Conn: conn, own: l.port.Current()}
	ready, err := l.port.accept(in, in.own.httpConfig(in), time.Now().Add(l.server.ReadHeaderTimeout))
	counts := err != nil && !errors.Is(err, errNoFirstByte) && !in.browser
	if failed := l.port.failed.Load(); failed != nil && counts {
		(*failed)(conn.RemoteAddr().String())
	}

	if errors.Is(err, ErrPlaintext) {
		const text = "This port requires TLS: use https://, or --ca with the penstock command.\n"
		fmt.Fprintf(conn, "HTTP/1.1 400 Bad Request\r\nConnection: close\r\nContent-Type: text/plain\r\n"+
			"Content-Length: %d\r\n\r\n%s", len(text), text)
	}
	if err != nil {
		// Closing with unread input sends a reset, which can destroy the response or the TLS alert.
		in.CloseWrite()
		io.CopyN(io.Discard, conn, maxHandshakeBytes)
		return nil, err
	}

	return ready, conn.SetDeadline(time.Time{})
}

// deliver hands a result to Accept. It returns false if the listener was closed first.
func (l *httpListener) deliver(a accepted) bool {
	select {
	case l.ready <- a:
		return true
	case <-l.ctx.Done():
		return false
	}
}

func (l *httpListener) Accept() (net.Conn, error) {
	select {
	case a := <-l.ready:
		return a.conn, a.err
	case <-l.ctx.Done():
		return nil, net.ErrClosed
	}
}

func (l *httpListener) Close() error {
	l.cancel()
	return l.Listener.Close()
}
