package cluster

import (
	"bytes"
	"context"
	"net"
	"slices"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"penstock/internal/testkit/bubble"
	"penstock/internal/testkit/wait"
	"penstock/internal/vnet"
)

// bitFlip changes the last byte of a text, the first time that one node writes the text to another.
type bitFlip struct {
	from, to *testNode
	text     []byte
	done     atomic.Bool
}

// flippingNetwork applies the planned flip, if there is one, to the connections that a node dials.
type flippingNetwork struct {
	vnet.Network
	node    *testNode
	planned *atomic.Pointer[bitFlip]
}

func (n flippingNetwork) Dial(ctx context.Context, d *net.Dialer, addr string) (net.Conn, error) {
	conn, err := n.Network.Dial(ctx, d, addr)
	if err != nil {
		return nil, err
	}
	return flippingConn{Conn: conn, network: n, addr: addr}, nil
}

type flippingConn struct {
	net.Conn
	network flippingNetwork
	addr    string
}

func (c flippingConn) Write(p []byte) (int, error) {
	flip := c.network.planned.Load()
	if flip == nil || flip.from != c.network.node || flip.to.cfg.RaftAddr != c.addr {
		return c.Conn.Write(p)
	}

	if at := bytes.Index(p, flip.text); at >= 0 && !flip.done.Swap(true) {
		p = slices.Clone(p)
		p[at+len(flip.text)-1] ^= 8
	}
	return c.Conn.Write(p)
}

// The receiver of an entry computes the record's checksum over whatever has arrived, so without TLS only the checksums of
// the connection can notice that "pay 100" has become "pay 900".
func TestABitThatFlipsBetweenNodesIsNeverStored(t *testing.T) {
	t.Parallel()
	for _, way := range []string{"to a follower", "to the leader"} {
		bubble.Run(t, way, func(t *testing.T) {
			nodes := newTestNodes(t, 3)
			var planned atomic.Pointer[bitFlip]
			for _, n := range nodes {
				n.cfg.Network = flippingNetwork{Network: n.cfg.Network, node: n, planned: &planned}
			}
			startAll(nodes)
			leader := awaitLeader(t, nodes...)
			follower := followerOf(nodes, leader)
			follower.propose(t, "before")

			// An entry of the toy state machine holds its commands in base64, in which "pay 100" is "cGF5IDEwMA==".
			flip := &bitFlip{from: leader, to: follower, text: []byte("cGF5IDE")}
			if way == "to the leader" {
				flip = &bitFlip{from: follower, to: leader, text: []byte("pay 1")}
			}
			planned.Store(flip)

			wait.Until(t, 30*time.Second, func() bool {
				_, err := flip.from.c.Propose(within(t, 5*time.Second), []byte("pay 100"))
				return err == nil
			}, "the command is acknowledged")
			commit(t, "after", nodes...)
			wait.Until(t, 30*time.Second, func() bool { return slices.Contains(flip.to.sm.commands(), "after") }, "the receiver catches up")

			require.True(t, flip.done.Load())
			require.Equal(t, []string{"before", "pay 100", "after"}, flip.to.sm.commands()[1:])
		})
	}
}
