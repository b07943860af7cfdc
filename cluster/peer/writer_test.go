package peer

import (
	"bufio"
	"io"
	"net"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"
)

// countingConn takes a millisecond for each write, and fails after limit bytes.
type countingConn struct {
	net.Conn
	writes, bytes, limit int
	closed               bool
}

func (c *countingConn) SetWriteDeadline(time.Time) error { return nil }
func (c *countingConn) Close() error                     { c.closed = true; return nil }

func (c *countingConn) Write(p []byte) (int, error) {
	time.Sleep(time.Millisecond)
	if c.writes, c.bytes = c.writes+1, c.bytes+len(p); c.bytes > c.limit {
		return 0, io.ErrClosedPipe
	}
	return len(p), nil
}

func TestFramesShareAWriteAndNoneStaysInTheBuffer(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		conn := &countingConn{limit: 100}
		f := newFrameWriter(conn)
		send := func() (bool, error) {
			return f.send(t.Context(), func(w *bufio.Writer) error { return w.WriteByte(1) }, true)
		}
		var senders sync.WaitGroup
		f.turn <- struct{}{} // until all senders wait
		for range 100 {
			senders.Go(func() { send() })
		}
		synctest.Wait()
		<-f.turn
		senders.Wait()
		require.Equal(t, 100, conn.bytes)
		require.LessOrEqual(t, conn.writes, 2)

		started, err := send()
		require.ErrorIs(t, err, ErrConnClosed)
		require.True(t, started && conn.closed, "a part of the frame may have left")
		started, err = send()
		require.ErrorIs(t, err, ErrConnClosed)
		require.False(t, started)
	})
}
