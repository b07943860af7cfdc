package load

import (
	"bufio"
	"errors"
	"io"
	"net"
	"net/http"
	"sync"
	"time"
)

// Receiver accepts plaintext HTTP/1.1 webhooks and discards them. It shares the CPU with the system under
// test, so it parses only the headers and lets the kernel drop the body. Set its fields before Serve.
type Receiver struct {
	// Took is called concurrently, before each response, with the path and the body size.
	Took func(path string, size int64)

	mu    sync.Mutex
	conns map[net.Conn]struct{}
	wg    sync.WaitGroup
}

// idleTimeout bounds how long a connection may be silent.
const idleTimeout = 5 * time.Minute

// Serve handles requests on l until it is closed.
func (r *Receiver) Serve(l net.Listener) error {
	r.mu.Lock()
	r.conns = map[net.Conn]struct{}{}
	r.mu.Unlock()

	defer r.wg.Wait()
	defer r.closeConns()
	for {
		conn, err := l.Accept()
		if errors.Is(err, net.ErrClosed) {
			return nil
		}
		if err != nil {
			return err
		}

		r.mu.Lock()
		r.conns[conn] = struct{}{}
		r.mu.Unlock()

		r.wg.Go(func() {
			defer func() {
				r.mu.Lock()
				delete(r.conns, conn)
				r.mu.Unlock()
				conn.Close()
			}()
			r.serve(conn.(*net.TCPConn))
		})
	}
}

func (r *Receiver) closeConns() {
	r.mu.Lock()
	defer r.mu.Unlock()
	for conn := range r.conns {
		conn.Close()
	}
}

// serve handles the requests of one connection. It leaves reporting errors to the sender.
func (r *Receiver) serve(conn *net.TCPConn) {
	in := bufio.NewReader(conn)
	for {
		_ = conn.SetDeadline(time.Now().Add(idleTimeout))
		req, err := http.ReadRequest(in)
		if err != nil {
			return
		}
		size, err := skip(conn, in, req)
		if err != nil {
			return
		}

		r.Took(req.URL.Path, size)
		if _, err := io.WriteString(conn, "HTTP/1.1 200 OK\r\nContent-Length: 0\r\n\r\n"); err != nil || req.Close {
			return
		}
	}
}

// skip discards the body of req and returns its size.
func skip(conn *net.TCPConn, in *bufio.Reader, req *http.Request) (int64, error) {
	if req.ContentLength < 0 {
		return io.Copy(io.Discard, req.Body)
	}

	buffered := min(int64(in.Buffered()), req.ContentLength)
	if _, err := in.Discard(int(buffered)); err != nil {
		return 0, err
	}
	return req.ContentLength, drop(conn, req.ContentLength-buffered)
}
