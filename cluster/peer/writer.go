package peer

import (
	"bufio"
	"context"
	"fmt"
	"net"
	"runtime"
	"time"
)

// frameWriter lets many goroutines send over one connection. Frames that are ready at the same time share one write to
// the socket. A failed write closes the connection, which ends its reader too.
type frameWriter struct {
	conn net.Conn
	turn chan struct{} // locks the fields below; a channel, so that a sender can stop waiting

	w        *bufio.Writer
	flushDue bool // a sender has promised to flush
	failed   bool
}

func newFrameWriter(conn net.Conn) *frameWriter {
	return &frameWriter{conn: conn, turn: make(chan struct{}, 1), w: bufio.NewWriterSize(timedWriter{conn}, 64<<10)}
}

// timedWriter gives each write to the socket its deadline.
type timedWriter struct{ conn net.Conn }

func (t timedWriter) Write(p []byte) (int, error) {
	t.conn.SetWriteDeadline(time.Now().Add(writeTimeout))
	return t.conn.Write(p)
}

// send writes a frame, and reports whether any byte of it may leave this node, which includes a buffered frame. If others
// is set, more frames are likely, so their senders get a moment to add them before the flush.
func (f *frameWriter) send(ctx context.Context, write func(*bufio.Writer) error, others bool) (started bool, err error) {
	select {
	case f.turn <- struct{}{}:
		defer func() { <-f.turn }()
	case <-ctx.Done():
		return false, ctx.Err()
	}
	if f.failed {
		return false, ErrConnClosed
	}

	if err = write(f.w); err == nil && !f.flushDue {
		if others {
			f.letOthersWrite()
		}
		err = f.w.Flush()
	}

	f.failed = err != nil
	if f.failed {
		f.conn.Close()
		return true, fmt.Errorf("%w: %w", ErrConnClosed, err)
	}
	return true, nil
}

// letOthersWrite briefly releases the lock, so that other senders can add frames to the caller's flush.
func (f *frameWriter) letOthersWrite() {
	f.flushDue = true
	<-f.turn
	runtime.Gosched()
	f.turn <- struct{}{}
	f.flushDue = false
}
