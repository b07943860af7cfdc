package hraft

import (
	"bytes"
	"context"
	"io"
	"log/slog"
	"net"
	"slices"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"penstock/cluster/gossip"
	"penstock/cluster/peer"
	"penstock/internal/loop"
	"penstock/internal/testkit/bubble"
	"penstock/internal/vnet"

	"github.com/hashicorp/raft"
	"github.com/stretchr/testify/require"
)

// newTestTransport returns the transport of a node that dials one peer.
func newTestTransport(t *testing.T, id, addr string) *Transport {
	stream := NewStreamLayer(id, func(ctx context.Context, _ string) (net.Conn, error) {
		return bubble.Network(t).Dial(ctx, &net.Dialer{}, addr)
	})
	tr := NewTransport(TransportConfig{
		Stream:   stream,
		MaxBytes: 1 << 20,
		Node:     plainNode{},
		Log:      NewLogStore(durableLog{}),
		Logger:   NewLogger(slog.New(slog.DiscardHandler)),
	})
	t.Cleanup(func() { tr.Close() })
	return tr
}

// If a leader stalls in the middle of sending a snapshot, the follower's read times out. Raft reads it on the goroutine
// that also votes, so the follower could otherwise never help to elect another leader.
func TestLeaderPausedDuringAnInstallationDoesNotBlockItsFollower(t *testing.T) {
	t.Parallel()
	bubble.Test(t, func(t *testing.T) {
		ln := bubble.Listen(t, "127.0.0.1:0")
		follower := newTestTransport(t, "f", "")
		go func() {
			for {
				conn, err := ln.Accept()
				if err != nil {
					return
				}
				go follower.stream.Serve(conn, peer.Header{From: "l"})
			}
		}()

		// The leader announces 2 MiB, and stalls after the first.
		leader := newTestTransport(t, "l", ln.Addr().String())
		more, stopped := io.Pipe()
		defer stopped.Close()
		sent := make(chan error, 1)
		go func() {
			data := io.MultiReader(bytes.NewReader(make([]byte, 1<<20)), more)
			req := &raft.InstallSnapshotRequest{RPCHeader: raft.RPCHeader{Addr: []byte("l")}, SnapshotVersion: 1, Term: 1, Leader: []byte("l"), Size: 2 << 20}
			sent <- leader.InstallSnapshot("f", "f", req, &raft.InstallSnapshotResponse{}, data)
		}()

		// The follower reads the snapshot as Raft does.
		rpc := <-follower.Consumer()
		read := make(chan error, 1)
		go func() {
			_, err := io.Copy(io.Discard, rpc.Reader)
			rpc.Respond(nil, err)
			read <- err
		}()

		select {
		case err := <-read:
			require.Error(t, err)
		case <-time.After(2 * installIdleTimeout):
			require.FailNow(t, "the follower waits for a leader that is stopped")
		}

		_, err := rpc.Reader.Read(make([]byte, 1))
		require.Error(t, err, "the error is permanent, because Raft drains the reader")

		stopped.Close()
		require.Error(t, <-sent)
	})
}

// slowNetwork dials connections that send a kilobyte after each pause.
type slowNetwork struct {
	vnet.Network
	pause time.Duration
}

func (n slowNetwork) Dial(ctx context.Context, d *net.Dialer, addr string) (net.Conn, error) {
	conn, err := n.Network.Dial(ctx, d, addr)
	if err != nil {
		return nil, err
	}

	open, cancel := context.WithCancel(context.Background())
	return slowConn{Conn: conn, pause: n.pause, open: open, cancel: cancel}, nil
}

type slowConn struct {
	net.Conn
	pause  time.Duration
	open   context.Context
	cancel context.CancelFunc
}

func (c slowConn) Close() error {
	c.cancel()
	return c.Conn.Close()
}

func (c slowConn) Write(p []byte) (written int, err error) {
	for part := range slices.Chunk(p, 1<<10) {
		loop.Sleep(c.open, c.pause)
		if _, err := c.Conn.Write(part); err != nil {
			return written, err
		}
		written += len(part)
	}
	return written, nil
}

// installOverLink announces a snapshot of size bytes, and sends data over a real connection between nodes, whose link
// pauses before each kilobyte. It returns the reader that the follower's Raft would get.
func installOverLink(t *testing.T, pause time.Duration, size int64, data io.Reader) io.Reader {
	ring, err := gossip.NewKeyring([][]byte{gossip.NewKey()})
	require.NoError(t, err)
	endpoint := peer.NewEndpoint(slowNetwork{bubble.Network(t), pause}, ring, peer.TLS{}, testLogger)
	l, err := endpoint.Listen("raft", "127.0.0.1:0", peer.Policy{Allowed: func(peer.Header) error { return nil }})
	require.NoError(t, err)
	t.Cleanup(func() { l.Close() })

	follower := newTestTransport(t, "f", "")
	l.Handle(peer.KindRaft, follower.stream.Serve)
	leader := newTestTransport(t, "l", "")
	leader.stream.dialNode = func(ctx context.Context, _ string) (net.Conn, error) {
		return endpoint.Dial(ctx, l.Addr().String(), peer.Header{Kind: peer.KindRaft, From: "l", To: "f"})
	}

	req := &raft.InstallSnapshotRequest{RPCHeader: raft.RPCHeader{Addr: []byte("l")}, SnapshotVersion: 1, Term: 1, Leader: []byte("l"), Size: size}
	go leader.InstallSnapshot("f", "f", req, &raft.InstallSnapshotResponse{}, data)
	return (<-follower.Consumer()).Reader
}

// A connection passes nothing on until a whole chunk of 64 KiB has arrived, which takes 16 seconds here.
func TestInstallationSurvivesALinkOnWhichAChunkTakesLongerThanTheTimeout(t *testing.T) {
	t.Parallel()
	bubble.Test(t, func(t *testing.T) {
		// The leader's deadline grows with the size, so it allows a slow start of a large snapshot.
		const size = 8 << 20
		snapshot := installOverLink(t, 250*time.Millisecond, size, bytes.NewReader(make([]byte, size)))

		_, err := io.CopyN(io.Discard, snapshot, 200<<10)
		require.NoError(t, err)
	})
}

func TestPulsesDoNotKeepAStalledInstallationAlive(t *testing.T) {
	t.Parallel()
	bubble.Test(t, func(t *testing.T) {
		more, stopped := io.Pipe()
		defer stopped.Close()
		snapshot := installOverLink(t, 0, 8<<20, io.MultiReader(bytes.NewReader(make([]byte, 1<<20)), more))

		began := time.Now()
		_, err := io.Copy(io.Discard, snapshot)
		require.ErrorIs(t, err, net.ErrClosed)
		require.Less(t, time.Since(began), installIdleTimeout+time.Second)
	})
}

// slowReader returns one byte after each delay, until it is ended.
type slowReader struct {
	each  time.Duration
	ended chan struct{}
}

func (r *slowReader) Read(p []byte) (int, error) {
	select {
	case <-time.After(r.each):
		return 1, nil
	case <-r.ended:
		return 0, net.ErrClosed
	}
}

// The timeout for receiving a snapshot applies to each read, rather than to the whole transfer.
func TestInstallationSurvivesASlowSenderOrReceiver(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		slow := &slowReader{each: installIdleTimeout - time.Millisecond, ended: make(chan struct{})}
		r := &idleTimeoutReader{
			Reader:   slow,
			progress: func() uint64 { return 0 },
			giveUp:   func() { close(slow.ended) },
		}

		// Each byte arrives just in time. The receiver's own pauses between reads do not count.
		for range 3 {
			_, err := r.Read(make([]byte, 10))
			require.NoError(t, err)
			time.Sleep(10 * installIdleTimeout)
		}

		slow.each = installIdleTimeout + time.Millisecond
		_, err := r.Read(make([]byte, 10))
		require.ErrorIs(t, err, net.ErrClosed)
	})
}

// A leader whose disk hangs goes silent, so that its followers elect another one. That includes a snapshot that it is
// in the middle of sending.
func TestASilentLeaderSendsNothingOfASnapshot(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var silent atomic.Bool
		r := &pauseWhenStalledReader{Reader: bytes.NewReader(make([]byte, 100)), silent: silent.Load}
		p := make([]byte, 10)

		start := time.Now()
		_, err := r.Read(p)
		require.NoError(t, err)
		require.Zero(t, time.Since(start))

		silent.Store(true)
		time.AfterFunc(time.Second, func() { silent.Store(false) })
		_, err = r.Read(p)
		require.NoError(t, err, "a short stall of the disk only pauses the transfer")
		require.GreaterOrEqual(t, time.Since(start), time.Second)

		// A stall that lasts ends the transfer.
		silent.Store(true)
		_, err = r.Read(p)
		require.ErrorIs(t, err, errSilent)
	})
}
