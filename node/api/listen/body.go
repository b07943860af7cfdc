package listen

import (
	"io"
	"net/http"
	"time"
)

// linger is how long the node keeps reading an unwanted body. Closing immediately would send a TCP reset, which can destroy
// the response.
const linger = 500 * time.Millisecond

// skipUnreadBody keeps net/http from waiting for the rest of a body, which it does before and after it responds. A
// handler that reads the body must set its own read deadline.
func skipUnreadBody(next http.Handler) http.Handler {
	return http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		if r.ContentLength == 0 {
			next.ServeHTTP(w, r)
			return
		}

		conn := http.NewResponseController(w)
		body := &watchedBody{ReadCloser: r.Body}
		_ = conn.SetReadDeadline(time.Now().Add(linger)) // fails only if the connection is closed

		// Replace the body only in a copy, because the server inspects the original to see if the client is still sending.
		r = r.WithContext(r.Context())
		r.Body = body
		next.ServeHTTP(w, r)

		// Once the body has ended, the server reads in the background, and that read must not time out.
		if !body.ended {
			_ = conn.SetReadDeadline(time.Now().Add(linger))
		}
	})
}

type watchedBody struct {
	io.ReadCloser
	ended bool
}

// Read implements io.Reader.
func (b *watchedBody) Read(p []byte) (int, error) {
	n, err := b.ReadCloser.Read(p)
	b.ended = b.ended || err == io.EOF
	return n, err
}
