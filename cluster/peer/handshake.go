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

// Both sides must prove that they hold a key of cluster.gossip_keys before a connection is used. This takes
// one round trip.
//
//	dialler   +--------+-------+              header.go; the nonce is new for each connection
//	          | header | nonce |
//	          |        | 16    |
//	          +--------+-------+
//	acceptor  +-------+-------+
//	          | nonce | proof |               only if it accepts the header
//	          | 16    | 32    |
//	          +-------+-------+
//	dialler   +-------+
//	          | proof |                       zeros if it does not know the acceptor's key
//	          | 32    |
//	          +-------+
//
// A proof is an HMAC-SHA256, with the sender's first key, of
//
//	"penstock acceptor" or "penstock dialler" · header · the dialler's nonce · the acceptor's nonce
//
// It is therefore valid only for one side of one connection, with the kind, nodes and cluster in the header.
// The receiver accepts any key in its ring, so that keys can rotate. The handshake does not protect the
// traffic that follows. Only TLS does.
const (
	nonceSize     = 16
	acceptorLabel = "penstock acceptor"
	diallerLabel  = "penstock dialler"
)

// ErrUnproven means that the other side hung up before it proved a gossip key.
var ErrUnproven = errors.New("the other node closed the connection during the handshake; possible causes: " +
	"TLS settings (docs/operate/tls.md), another cluster or node id, or an incompatible version (docs/operate/upgrade.md)")

// ErrSilent means that the other side accepted the connection but did not respond in time.
var ErrSilent = errors.New("the other side accepted the connection but did not respond")

// signed returns the message that one side's proof covers.
func signed(label string, h Header, dialler, acceptor []byte) []byte {
	return slices.Concat([]byte(label), h.encode(), dialler, acceptor)
}

// receive is the acceptor's part. It returns the header and the key that the dialler proved.
func receive(conn net.Conn, keys *gossip.Keyring, allowed func(Header) error) (Header, []byte, error) {
	h, err := readHeader(conn)
	if err != nil {
		return h, nil, err
	}
	theirs := make([]byte, nonceSize)
	ours := uid.New()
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

	response := make([]byte, nonceSize+gossip.ProofSize)
	if _, err := io.ReadFull(conn, response); errors.Is(err, os.ErrDeadlineExceeded) {
		return nil, err
	} else if err != nil {
		// Not wrapped, because callers take io.EOF for a stale pooled connection and retry.
		return nil, fmt.Errorf("%w: %v", ErrUnproven, err)
	}

	theirs := response[:nonceSize]
	key, err := keys.Check(signed(acceptorLabel, h, ours[:], theirs), response[nonceSize:])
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
