package hraft

import (
	"cmp"
	"fmt"
	"net"

	"github.com/hashicorp/raft"

	"penstock/cluster/peer"
)

// The library believes the sender's name inside an RPC, and does not say which connection the RPC came from. A node
// could therefore lead or collect votes under another node's name, whatever its certificate says. So each incoming
// connection gets a library transport of its own, which only decodes, and we compare the names behind it.

// acceptAll serves the incoming connections until the stream layer closes.
func (t *Transport) acceptAll(logger *Logger) {
	for {
		conn, err := t.stream.Accept()
		if err != nil {
			return
		}
		t.wg.Go(func() { t.receive(conn.(*trackedConn), logger) })
	}
}

// receive forwards the RPCs of one connection. It closes the connection at the first RPC that claims another sender or has
// a term that is too far ahead.
func (t *Transport) receive(conn *trackedConn, logger *Logger) {
	defer conn.Close()
	decoder := raft.NewNetworkTransportWithLogger(acceptOnly(t.stream, conn), 0, rpcTimeout, logger.Named("net"))
	defer decoder.Close()

	for {
		select {
		case rpc := <-decoder.Consumer():
			if err := cmp.Or(checkSender(rpc.Command, conn.peer), checkLeap(t.node.Term(), highestTerm(rpc.Command))); err != nil {
				logger.Error("rejected a Raft request", "peer", conn.peer, "error", err)
				return
			}

			select {
			case t.incoming <- t.withIdleTimeout(rpc, conn):
			case <-t.done:
				return
			}
		case <-conn.closed:
			return
		}
	}
}

// checkSender looks at every field in which the library reads a sender's name, including the deprecated ones.
func checkSender(command any, from string) error {
	header := command.(raft.WithRPCHeader).GetRPCHeader()
	var deprecated []byte
	switch req := command.(type) {
	case *raft.AppendEntriesRequest:
		//lint:ignore SA1019 the library still reads it
		deprecated = req.Leader
	case *raft.RequestVoteRequest:
		//lint:ignore SA1019 the library still reads it
		deprecated = req.Candidate
	case *raft.InstallSnapshotRequest:
		deprecated = req.Leader
	}

	for _, name := range [][]byte{header.ID, header.Addr, deprecated} {
		if len(name) > 0 && !peer.IsVoterOf(from, string(name)) {
			return fmt.Errorf("node %s sent it under the name %.64q", from, name)
		}
	}
	return nil
}

// fixedStream dials through a StreamLayer, but accepts only the connections that it was created with.
type fixedStream struct {
	*StreamLayer
	conns chan net.Conn
}

func acceptOnly(s *StreamLayer, conns ...net.Conn) fixedStream {
	f := fixedStream{s, make(chan net.Conn, len(conns))}
	for _, conn := range conns {
		f.conns <- conn
	}
	return f
}

func (f fixedStream) Accept() (net.Conn, error) {
	if conn, ok := <-f.conns; ok {
		return conn, nil
	}
	return nil, net.ErrClosed
}

// Close closes the channel of connections, but leaves the StreamLayer open. The library calls it once.
func (f fixedStream) Close() error {
	close(f.conns)
	return nil
}
