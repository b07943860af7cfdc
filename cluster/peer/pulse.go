package peer

import (
	"bufio"
	"cmp"
	"context"
	"encoding/binary"
	"errors"
	"io"
	"math"
	"net"
	"os"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"penstock/internal/loop"
	"penstock/internal/waitlock"
)

// After the handshake, both directions of every connection consist of chunks:
//
//	+--------+------+
//	| length | data |
//	| u16    |      |
//	+--------+------+
//
// The length is little-endian. An empty chunk is a pulse, which each side sends regularly to show that the connection
// works. TCP's keep-alive can't do this job, because it stops while any data is unacknowledged.
const (
	chunkHeader = 2
	maxChunk    = math.MaxUint16

	pulseInterval = time.Second
	// missedPulses is the number of silent intervals after which a connection is dead. It leaves TCP the time to
	// retransmit a packet four times.
	missedPulses = 5
)

var errNoPulse = errors.New("nothing has arrived from the other node for several seconds")

// pulseConn is a connection that closes itself when nothing arrives any more. It sends and receives pulses on goroutines
// of its own, so it doesn't matter whether its user is waiting for a disk or has put it into a pool.
type pulseConn struct {
	net.Conn
	tcp net.Conn // below TLS

	// The two ends of a pipe, which takes the received data to Read and implements its deadline.
	pipeIn, pipeOut net.Conn

	life context.Context // its cause says why the connection has ended
	end  context.CancelCauseFunc
	wg   sync.WaitGroup

	// The deadline is kept from the socket, where it would outlast its request and fail the pulses.
	writeDeadline atomic.Pointer[time.Time]

	writing waitlock.Mutex
	chunk   []byte // guarded by writing
}

// newPulseConn takes over conn, which is either tcp itself or TLS on top of it.
func newPulseConn(conn, tcp net.Conn) *pulseConn {
	c := &pulseConn{Conn: conn, tcp: tcp}
	c.pipeIn, c.pipeOut = net.Pipe()
	c.life, c.end = context.WithCancelCause(context.Background())

	c.wg.Go(func() { c.fail(c.receive()) })
	c.wg.Go(c.sendPulses)
	return c
}

// fail ends the connection. Reads and writes then return the first cause that it was given.
func (c *pulseConn) fail(cause error) {
	c.end(cause)
	c.tcp.Close()
	c.pipeIn.Close()
}

func (c *pulseConn) ended() bool { return c.life.Err() != nil }

// Close skips the closing alert of TLS, because writing it can block. All messages carry their own length.
func (c *pulseConn) Close() error {
	c.fail(net.ErrClosed)
	c.wg.Wait()
	return nil
}

// receive passes the data of all chunks to Read, until the connection fails. While it waits for Read it doesn't look
// at the socket, so a slow reader holds back the sender, and that time doesn't count as silence.
func (c *pulseConn) receive() error {
	r := bufio.NewReaderSize(silenceReader{c.Conn}, chunkHeader+maxChunk)
	var header [chunkHeader]byte

	for {
		if _, err := io.ReadFull(r, header[:]); err != nil {
			return err
		}
		if err := c.deliver(r, int(binary.LittleEndian.Uint16(header[:]))); err != nil {
			return err
		}
	}
}

// deliver passes on the next size bytes as they arrive, so that the reader sees the progress of a slow transfer.
func (c *pulseConn) deliver(r *bufio.Reader, size int) error {
	for size > 0 {
		if _, err := r.Peek(1); err != nil {
			return err
		}

		// Peek and Discard can't fail for bytes that are already buffered.
		data, _ := r.Peek(min(size, r.Buffered()))
		if _, err := c.pipeIn.Write(data); err != nil {
			return err
		}
		_, _ = r.Discard(len(data))
		size -= len(data)
	}
	return nil
}

// silenceReader fails a read during which nothing arrives for missedPulses intervals.
type silenceReader struct{ conn net.Conn }

func (r silenceReader) Read(p []byte) (int, error) {
	// With several short deadlines, a suspension of this process uses up only one, however long it lasts.
	for range missedPulses {
		r.conn.SetReadDeadline(time.Now().Add(pulseInterval))
		n, err := r.conn.Read(p)
		if !errors.Is(err, os.ErrDeadlineExceeded) {
			return n, err
		}
		if n > 0 {
			return n, nil
		}
	}
	return 0, errNoPulse
}

func (c *pulseConn) Read(p []byte) (int, error) {
	n, err := c.pipeOut.Read(p)
	if err == io.EOF {
		return n, context.Cause(c.life)
	}
	return n, err
}

func (c *pulseConn) sendPulses() {
	for range loop.Ticks(c.life, pulseInterval) {
		c.writing.Lock()
		err := c.writeChunkLocked(nil)
		c.writing.Unlock()

		// Leave it to receive to end the connection, because the other side's last data may still be unread.
		if err != nil {
			return
		}
	}
}

// Write ends the connection if it misses its deadline, because it may have sent only a part of a chunk.
func (c *pulseConn) Write(p []byte) (written int, err error) {
	if deadline := c.writeDeadline.Load(); deadline != nil && !deadline.IsZero() {
		timer := time.AfterFunc(time.Until(*deadline), func() { c.fail(os.ErrDeadlineExceeded) })
		defer timer.Stop()
	}

	c.writing.Lock()
	defer c.writing.Unlock()

	for data := range slices.Chunk(p, maxChunk) {
		if err := c.writeChunkLocked(data); err != nil {
			return written, cmp.Or(context.Cause(c.life), err)
		}
		written += len(data)
	}
	return written, nil
}

func (c *pulseConn) writeChunkLocked(data []byte) error {
	c.chunk = binary.LittleEndian.AppendUint16(c.chunk[:0], uint16(len(data)))
	c.chunk = append(c.chunk, data...)
	_, err := c.Conn.Write(c.chunk)
	return err
}

func (c *pulseConn) SetDeadline(t time.Time) error {
	return errors.Join(c.SetReadDeadline(t), c.SetWriteDeadline(t))
}

// SetReadDeadline fails only if Close has ended the connection. As on a socket, Read reports any other end.
func (c *pulseConn) SetReadDeadline(t time.Time) error {
	if cause := context.Cause(c.life); errors.Is(cause, net.ErrClosed) {
		return cause
	}

	// The pipe rejects a deadline only once the connection has ended, and Read then returns the cause without waiting.
	_ = c.pipeOut.SetReadDeadline(t)
	return nil
}

// SetWriteDeadline applies only to writes that begin afterwards.
func (c *pulseConn) SetWriteDeadline(t time.Time) error {
	c.writeDeadline.Store(&t)
	return nil
}
