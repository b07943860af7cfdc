package peer

import (
	"errors"
	"fmt"
	"io"
	"net"
	"os"
	"slices"

	"penstock/cluster/gossip"
	"penstock/cluster/uid"
)

// Nothing of a connection counts before both sides have proved that they hold a key of cluster.gossip_keys. It takes one round trip.
//
//	dialler   +--------+-------+              header.go; the nonce is new for each connection
//	          | header | nonce |
//	          |        | 16    |
//	          +--------+-------+
//	acceptor  +-------+-------+
//	          | nonce | proof |               only for a header that it would take: its proof can be used for no other node's
//	          | 16    | 32    |
//	          +-------+-------+
//	dialler   +-------+
//	          | proof |                       32 zeros when it does not know the acceptor's key; what the connection is for follows
//	          | 32    |
//	          +-------+
//
// A proof is HMAC-SHA256, under the first key of its side, of
//
//	"penstock acceptor" or "penstock dialler" · header · the dialler's nonce · the acceptor's nonce
//
// so that it is good for one side of one connection of one kind, between the two nodes and in the cluster that the header names. The other side
// takes a proof by any key of its ring, which is what lets keys be changed while connections are made. What follows on the connection is not
// protected: whoever can change packets on their way needs TLS against him.
const (
	nonceSize     = 16
	acceptorLabel = "penstock acceptor"
	diallerLabel  = "penstock dialler"
)

var ErrUnproven = errors.New("the connection was closed before the other side proved a gossip key: it is of another cluster, is not the node that was meant, or runs a version that makes no proofs (docs/upgrade.md)")

// errMute: somebody took the connection and said nothing.
var ErrSilent = errors.New("no answer from who listens there")

// signed is the message that one side proves a key with.
func signed(label string, h Header, dialler, acceptor []byte) []byte {
	return slices.Concat([]byte(label), h.encode(), dialler, acceptor)
}

// receive is the acceptor's part: it gives the header and the key that the dialler proved. allowed refuses a header.
func receive(conn net.Conn, keys *gossip.Keyring, allowed func(Header) error) (Header, []byte, error) {
	h, err := readHeader(conn)
	if err != nil {
		return h, nil, err
	}
	theirs, ours := make([]byte, nonceSize), uid.New()
	if _, err := io.ReadFull(conn, theirs); err != nil {
		return h, nil, fmt.Errorf("read nonce: %w", err)
	}
	if err := allowed(h); err != nil {
		return h, nil, err
	}
	proof, err := keys.Prove(signed(acceptorLabel, h, theirs, ours[:]))
	if err != nil {
		return h, nil, err
	}
	if _, err := conn.Write(append(ours[:], proof...)); err != nil {
		return h, nil, fmt.Errorf("write proof: %w", err)
	}
	if _, err := io.ReadFull(conn, proof); err != nil {
		return h, nil, fmt.Errorf("read proof: %w", err)
	}
	key, err := keys.Check(signed(diallerLabel, h, theirs, ours[:]), proof)
	return h, key, err
}

// introduce is the dialler's part. It returns the key that the acceptor proved.
func introduce(conn net.Conn, keys *gossip.Keyring, h Header) ([]byte, error) {
	ours := uid.New()
	if _, err := conn.Write(append(h.encode(), ours[:]...)); err != nil {
		return nil, fmt.Errorf("write connection header: %w", err)
	}
	answer := make([]byte, nonceSize+gossip.ProofSize)
	if _, err := io.ReadFull(conn, answer); errors.Is(err, os.ErrDeadlineExceeded) {
		return nil, err
	} else if err != nil {
		// Not wrapped, because callers take io.EOF for a stale pooled connection and retry.
		return nil, fmt.Errorf("%w: %v", ErrUnproven, err)
	}
	theirs := answer[:nonceSize]
	key, err := keys.Check(signed(acceptorLabel, h, ours[:], theirs), answer[nonceSize:])
	if err != nil {
		conn.Write(make([]byte, gossip.ProofSize)) // lets the other node log the reason, too
		return nil, fmt.Errorf("the other node's proof: %w", err)
	}
	proof, err := keys.Prove(signed(diallerLabel, h, ours[:], theirs))
	if err != nil {
		return nil, err
	}
	if _, err := conn.Write(proof); err != nil {
		return nil, fmt.Errorf("write proof: %w", err)
	}
	return key, nil
}
