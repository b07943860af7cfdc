package peer

import (
	"context"
	"io"
	"log/slog"
	"net"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"penstock/internal/testkit/bubble"
)

// warnedPeers is a log handler that collects the peers that warnings name.
type warnedPeers struct {
	slog.Handler

	mu    sync.Mutex
	peers []string
}

func (w *warnedPeers) Enabled(_ context.Context, level slog.Level) bool {
	return level >= slog.LevelWarn
}

func (w *warnedPeers) Handle(_ context.Context, r slog.Record) error {
	w.mu.Lock()
	defer w.mu.Unlock()

	for attr := range r.Attrs {
		if attr.Key == "peer" {
			w.peers = append(w.peers, attr.Value.String())
		}
	}
	return nil
}

func (w *warnedPeers) all() []string {
	w.mu.Lock()
	defer w.mu.Unlock()
	return w.peers
}

func TestDamagedDataIsLoggedOnceAMinuteForEachPeer(t *testing.T) {
	sendDamage := func(conn net.Conn) {
		conn.(*link).tcp.Write(make([]byte, chunkHeader))
		io.Copy(io.Discard, conn)
	}
	receive := func(conn net.Conn) { io.Copy(io.Discard, conn) }

	for name, c := range map[string]struct {
		dialler, acceptor func(net.Conn)
		want              []string
	}{
		"by the acceptor": {sendDamage, receive, []string{"from-a", "from-b", "from-a"}},
		"by the dialler":  {receive, sendDamage, []string{"to-a", "to-b", "to-a"}},
	} {
		bubble.Run(t, name, func(t *testing.T) {
			warned := &warnedPeers{}
			e := NewEndpoint(bubble.Network(t), testRing(t, testKey), TLS{}, slog.New(warned))
			l, err := e.Listen("raft", "127.0.0.1:0", Policy{Allowed: anyHeader})
			require.NoError(t, err)
			defer l.Close()
			l.Handle(KindPeer, func(conn net.Conn, _ Header) { c.acceptor(conn) })

			connect := func(peer string) {
				conn, err := e.Dial(t.Context(), l.Addr().String(), Header{Kind: KindPeer, From: "from-" + peer, To: "to-" + peer})
				require.NoError(t, err)
				c.dialler(conn)
				conn.Close()
				synctest.Wait()
			}

			connect("a")
			time.Sleep(damageWarningInterval - time.Second)
			connect("a")
			connect("b")
			time.Sleep(time.Second)
			connect("a")
			connect("b")

			require.Equal(t, c.want, warned.all())
		})
	}
}
