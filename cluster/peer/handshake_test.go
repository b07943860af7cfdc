package peer

import (
	"bytes"
	"context"
	"errors"
	"io"
	"log/slog"
	"net"
	"slices"
	"sync"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"penstock/cluster/gossip"
	"penstock/internal/testkit/bubble"
)

func testRing(t testing.TB, keys ...[]byte) *gossip.Keyring {
	ring, err := gossip.NewKeyring(keys)
	require.NoError(t, err)
	return ring
}

// plainEndpoint returns an endpoint with testKey and without TLS.
func plainEndpoint(t *testing.T) *Endpoint {
	return NewEndpoint(bubble.Network(t), testRing(t, testKey), TLS{}, slog.New(slog.DiscardHandler))
}

// greeted is the result of one handshake on both sides.
type greeted struct {
	header   Header
	accepted error
	dialled  error
}

// runHandshake runs both sides of a handshake.
func runHandshake(t *testing.T, dialler, acceptor *gossip.Keyring, h Header, allowed func(Header) error) (g greeted) {
	t.Helper()
	near, far := tcpPair(t)
	var wg sync.WaitGroup
	wg.Go(func() {
		defer far.Close()
		far.SetDeadline(time.Now().Add(time.Minute))
		g.header, _, g.accepted = receive(far, acceptor, allowed)
	})
	_, g.dialled = introduce(near, dialler, h)
	near.Close()
	wg.Wait()
	return g
}

// tcpPair returns both ends of a real TCP connection.
func tcpPair(t *testing.T) (near, far net.Conn) {
	l, err := net.Listen("tcp", "127.0.0.1:0")
	require.NoError(t, err)
	defer l.Close()
	near, err = net.Dial("tcp", l.Addr().String())
	require.NoError(t, err)
	far, err = l.Accept()
	require.NoError(t, err)
	t.Cleanup(func() {
		near.Close()
		far.Close()
	})
	return near, far
}

func anyHeader(Header) error { return nil }

var (
	otherKey   = bytes.Repeat([]byte{7}, 32)
	testHeader = Header{Kind: KindPeer, Cluster: fixedID(101), From: "n1", To: "n2"}
)

// In the handshake, each end proves that it has its first key, and accepts a proof for any of its keys. Two nodes can
// therefore connect while they are one step apart in a key rotation.
func TestBothEndsProveAKey(t *testing.T) {
	for name, c := range map[string]struct{ dialler, acceptor [][]byte }{
		"the same":                      {[][]byte{testKey}, [][]byte{testKey}},
		"a new one is added":            {[][]byte{testKey, otherKey}, [][]byte{testKey}},
		"it is added at the other":      {[][]byte{testKey}, [][]byte{testKey, otherKey}},
		"the new one is used":           {[][]byte{otherKey, testKey}, [][]byte{testKey, otherKey}},
		"the new one is used elsewhere": {[][]byte{testKey, otherKey}, [][]byte{otherKey, testKey}},
		"the old one is gone":           {[][]byte{otherKey}, [][]byte{otherKey, testKey}},
	} {
		g := runHandshake(t, testRing(t, c.dialler...), testRing(t, c.acceptor...), testHeader, anyHeader)
		require.NoError(t, g.dialled, name)
		require.NoError(t, g.accepted, name)
		require.Equal(t, testHeader, g.header, name)
	}
}

func TestBothEndsAbortAHandshakeWithoutTheKey(t *testing.T) {
	for name, c := range map[string]struct{ dialler, acceptor *gossip.Keyring }{
		"the dialler has another": {testRing(t, otherKey), testRing(t, testKey)},
		"the dialler has none":    {testRing(t), testRing(t, testKey)},
	} {
		g := runHandshake(t, c.dialler, c.acceptor, testHeader, anyHeader)
		require.ErrorIs(t, g.dialled, gossip.ErrKey, name)
		require.ErrorIs(t, g.accepted, gossip.ErrKey, name)
	}

	g := runHandshake(t, testRing(t, testKey), testRing(t), testHeader, anyHeader)
	require.ErrorIs(t, g.accepted, gossip.ErrKey, "a node without keys accepts no peer")
	require.ErrorIs(t, g.dialled, ErrUnproven)
}

// A node proves that it has the cluster's key only after it has accepted the connection's header. Otherwise an attacker
// at a stopped node's address could obtain a proof from it, and relay that to a peer.
func TestARejectedHeaderGetsNoProof(t *testing.T) {
	near, far := tcpPair(t)
	go func() {
		defer far.Close()
		_, _, _ = receive(far, testRing(t, testKey), func(Header) error { return errors.New("not for this node") })
	}()

	_, err := near.Write(append(testHeader.encode(), make([]byte, nonceSize)...))
	require.NoError(t, err)

	got, _ := io.ReadAll(near)
	require.Empty(t, got)
}

// In the handshake, each end sends a proof that it has the cluster's key. A recorded proof cannot be replayed,
// reflected, or used with another header.
func TestProofCannotBeReused(t *testing.T) {
	keys := testRing(t, testKey)

	// A peer connects, and an eavesdropper records its bytes.
	near, far := tcpPair(t)
	heard := &recorder{Conn: near}
	done := make(chan error, 1)
	go func() {
		_, _, err := receive(far, keys, anyHeader)
		done <- err
	}()
	_, err := introduce(heard, keys, testHeader)
	require.NoError(t, err)
	require.NoError(t, <-done)

	said := heard.written.Bytes()
	proof := said[len(said)-gossip.ProofSize:]
	opening := said[:len(said)-gossip.ProofSize]

	// attempt opens a connection with the given bytes, and derives its response from the acceptor's bytes.
	attempt := func(opening []byte, respond func(nonce, proof []byte) []byte) error {
		near, far := tcpPair(t)
		far.SetDeadline(time.Now().Add(time.Minute))
		go func() {
			_, _, err := receive(far, keys, anyHeader)
			far.Close()
			done <- err
		}()

		_, err := near.Write(opening)
		require.NoError(t, err)
		if respond == nil { // The attacker sends nothing after the opening.
			near.(*net.TCPConn).CloseWrite()
		}

		b := make([]byte, nonceSize+gossip.ProofSize)
		if _, err := io.ReadFull(near, b); err == nil {
			near.Write(respond(b[:nonceSize], b[nonceSize:]))
		}
		if respond != nil {
			near.(*net.TCPConn).CloseWrite()
		}
		return <-done
	}

	require.ErrorIs(t, attempt(opening, func(_, _ []byte) []byte { return proof }), gossip.ErrKey, "replayed")
	require.ErrorIs(t, attempt(opening, func(_, theirs []byte) []byte { return theirs }), gossip.ErrKey, "reflected")
	require.Error(t, attempt(opening, func(_, _ []byte) []byte { return proof[:31] }), "cut short")
	for cut := range opening {
		require.Error(t, attempt(opening[:cut], nil), "cut at %d", cut)
	}

	// A fresh proof for testHeader is accepted with that header, and with no other.
	nonce := opening[len(opening)-nonceSize:]
	right := func(h Header) func(acceptor, _ []byte) []byte {
		return func(acceptor, _ []byte) []byte {
			p, err := keys.Prove(signed(diallerLabel, h, nonce, acceptor))
			require.NoError(t, err)
			return p
		}
	}
	require.NoError(t, attempt(opening, right(testHeader)))
	for name, change := range map[string]func(*Header){
		"another cluster": func(h *Header) { h.Cluster = fixedID(9) },
		"another node":    func(h *Header) { h.To = "n3" },
		"from another":    func(h *Header) { h.From = "n3" },
		"another kind":    func(h *Header) { h.Kind = KindRaft },
	} {
		h := testHeader
		change(&h)
		require.ErrorIs(t, attempt(slices.Concat(h.encode(), nonce), right(testHeader)), gossip.ErrKey, name)
	}
}

// recorder keeps a copy of everything that is written to the connection.
type recorder struct {
	net.Conn
	written bytes.Buffer
}

func (r *recorder) Write(b []byte) (int, error) {
	r.written.Write(b)
	return r.Conn.Write(b)
}

// A node with an older version of the handshake is rejected in both directions, and the error names the reason.
func TestAnotherVersionIsRejectedWithTheReason(t *testing.T) {
	rejected := make(chan string, 1)
	l, err := plainEndpoint(t).Listen("raft", "127.0.0.1:0", Policy{
		Allowed:  anyHeader,
		Rejected: func(reason, _ string) { rejected <- reason },
	})
	require.NoError(t, err)
	defer l.Close()

	conn, err := net.Dial("tcp", l.ln.Addr().String())
	require.NoError(t, err)
	defer conn.Close()
	other := testHeader.encode()
	other[len(headerMagic)] = headerVersion - 1
	_, err = conn.Write(other)
	require.NoError(t, err)
	require.Equal(t, "version", <-rejected)

	// In the other direction, a node of another version reads the header and hangs up.
	near, far := tcpPair(t)
	go func() {
		io.ReadFull(far, make([]byte, headerFixed))
		far.Close()
	}()
	_, err = introduce(near, testRing(t, testKey), testHeader)
	require.ErrorContains(t, err, "docs/operate/upgrade.md")
}

func TestADialEndsWithItsContextWhileTheOtherSideIsSilent(t *testing.T) {
	bubble.Test(t, func(t *testing.T) {
		l := bubble.Listen(t, "127.0.0.1:0")
		ctx, cancel := context.WithTimeout(t.Context(), 50*time.Millisecond)
		defer cancel()

		began := time.Now()
		_, err := plainEndpoint(t).Dial(ctx, l.Addr().String(), testHeader)
		require.ErrorIs(t, err, context.DeadlineExceeded)
		require.Less(t, time.Since(began), time.Second)
	})
}

// Unauthenticated connections cannot lock out a peer, and one address cannot crowd out the others.
func TestConnectionsWithoutAKeyGiveWay(t *testing.T) {
	p := newConnTable()
	from := func(addr string) *inbound {
		near, _ := net.Pipe()
		return p.add(addressed{near, addr})
	}

	// A flood from one address evicts only its own connections.
	honest := from("192.0.2.1:1")
	for range 10 * maxHandshakes {
		from("198.51.100.7:1")
	}
	require.Len(t, p.pending, maxHandshakes)
	require.True(t, p.promote(honest, "n1"), "the oldest connection has survived the flood")

	// Two addresses of one IPv6 network count as one source, because they may be the same machine.
	for range 10 * maxHandshakes {
		from("[2001:db8::1]:1")
		from("[2001:db8::2]:1")
	}
	require.Len(t, p.sources, 2)
	require.InDelta(t, maxHandshakes/2, p.sources[p.pending[0].source], 1, "the two sources share the table")

	// A peer with too many connections, such as those from before a power cut, loses its oldest ones.
	var first *inbound
	for i := range maxPerPeer + 5 {
		n := from("192.0.2.2:1")
		require.True(t, p.promote(n, "n2"))
		if i == 0 {
			first = n
		}
	}
	require.Len(t, p.peers["n2"], maxPerPeer)
	require.NotContains(t, p.peers["n2"], first)
	require.Len(t, p.peers["n1"], 1, "other peers keep their connections")

	// Removing a connection twice does no harm, and nothing is left behind.
	for _, n := range p.all() {
		p.remove(n)
		p.remove(n)
	}
	require.Empty(t, p.sources)
	require.Empty(t, p.peers)
	require.Empty(t, p.pending)
	require.Zero(t, p.proven)
}

// addressed is a connection that seems to come from addr.
type addressed struct {
	net.Conn
	addr string
}

func (a addressed) RemoteAddr() net.Addr {
	addr, err := net.ResolveTCPAddr("tcp", a.addr)
	if err != nil {
		panic(err)
	}
	return addr
}

// A peer cannot make a node allocate a large buffer just by announcing a large frame.
func TestFrameAllocatesMemoryAsItsBytesArrive(t *testing.T) {
	// The peer announces the largest frame, but sends only 1000 bytes.
	sent := make([]byte, 1000)
	allocated := testing.Benchmark(func(b *testing.B) {
		b.ReportAllocs()
		for b.Loop() {
			_, err := ReadGrowing(bytes.NewReader(sent), maxFrame)
			require.ErrorIs(b, err, io.ErrUnexpectedEOF)
		}
	}).AllocedBytesPerOp()
	require.Less(t, allocated, int64(2*readAhead))

	// Complete frames arrive intact, at the sizes around which the buffer grows.
	for _, n := range []int{1, readAhead - 1, readAhead, readAhead + 1, 5*readAhead + 3, maxFrame} {
		want := bytes.Repeat([]byte{1, 2, 3}, n/3+1)[:n]
		got, err := ReadGrowing(bytes.NewReader(want), n)
		require.NoError(t, err)
		require.True(t, bytes.Equal(want, got), "%d bytes", n)
	}
}
