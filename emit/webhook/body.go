package webhook

import (
	"errors"
	"io"
	"sync"
	"sync/atomic"
)

// body is a pooled buffer for a request with several events. Without the pool, these buffers would be most of
// the memory that delivery allocates.
//
// It is reference-counted, because the transport may read or close a body after the response has arrived, and
// may ask for another reader. If a reader is never closed, the buffer is left to the garbage collector.
type body struct {
	text  []byte
	users atomic.Int32
}

// maxPooledBody is the capacity of the largest buffer that returns to the pool.
const maxPooledBody = 1 << 20

var bodies = sync.Pool{New: func() any { return new(body) }}

// newBody returns an empty body. The caller must release it.
func newBody() *body {
	b := bodies.Get().(*body)
	b.text = b.text[:0]
	b.users.Store(1)
	return b
}

func (b *body) release() {
	if b.users.Add(-1) == 0 && cap(b.text) <= maxPooledBody {
		bodies.Put(b)
	}
}

// reader returns a new reader of the whole text. The caller must still hold the body.
func (b *body) reader() io.ReadCloser {
	b.users.Add(1)
	return &bodyReader{body: b}
}

type bodyReader struct {
	mu   sync.Mutex // Close waits for a Read that copies
	body *body      // nil: closed
	at   int
}

var errBodyClosed = errors.New("the body of the request is closed")

func (r *bodyReader) Read(p []byte) (int, error) {
	r.mu.Lock()
	defer r.mu.Unlock()

	if r.body == nil {
		return 0, errBodyClosed
	}
	if r.at == len(r.body.text) {
		return 0, io.EOF
	}

	n := copy(p, r.body.text[r.at:])
	r.at += n
	return n, nil
}

func (r *bodyReader) Close() error {
	r.mu.Lock()
	defer r.mu.Unlock()
	if r.body != nil {
		r.body.release()
		r.body = nil
	}
	return nil
}
