package peer

import (
	"bufio"
	"bytes"
	"fmt"
	"path/filepath"
	"testing"

	"github.com/stretchr/testify/require"

	"penstock/internal/testkit/frozen"
)

func TestPeerMessagesMatchTheirFixtures(t *testing.T) {
	var q, a bytes.Buffer
	w := bufio.NewWriter(&q)
	require.NoError(t, (&request{id: 7, millis: 1500, method: "cluster.propose", grant: []byte("grant"), body: []byte("command")}).writeTo(w))
	require.NoError(t, w.Flush())

	w = bufio.NewWriter(&a)
	require.NoError(t, (&response{id: 7, status: statusOK, body: []byte("result")}).writeTo(w))
	require.NoError(t, w.Flush())

	h := Header{Kind: KindPeer, Group: 0, Cluster: fixedID(101), From: "n1", To: "n2"}
	dialler, acceptor := fixedID(1), fixedID(51)
	proof, err := testRing(t, testKey).Prove(signed(acceptorLabel, h, dialler[:], acceptor[:]))
	require.NoError(t, err)

	for name, b := range map[string][]byte{"header": h.encode(), "proof": proof, "request": q.Bytes(), "response": a.Bytes()} {
		frozen.Equal(t, filepath.Join("testdata", "format", name), b)
	}

	// A flipped bit in any byte of the header is detected (I10).
	whole := h.encode()
	for i := range whole {
		b := bytes.Clone(whole)
		b[i] ^= 1 << (i % 8)
		_, err := readHeader(bytes.NewReader(b))
		require.Error(t, err, "byte %d", i)
	}
}

func TestHeaderOfAnotherVersionIsRejectedWithItsReason(t *testing.T) {
	for _, version := range []byte{headerVersion - 1, headerVersion + 1} {
		header := Header{Kind: KindHello, From: "n1"}.encode()
		header[len(headerMagic)] = version

		_, err := readHeader(bytes.NewReader(header))
		require.ErrorIs(t, err, ErrVersion)
		require.ErrorContains(t, err, fmt.Sprintf("%d, this node speaks %d", version, headerVersion))
	}
}

func FuzzReadHeader(f *testing.F) {
	f.Add(Header{Kind: KindRaft, Cluster: fixedID(1), From: "n1", To: "n2"}.encode())
	f.Fuzz(func(t *testing.T, b []byte) {
		h, err := readHeader(bytes.NewReader(b))
		if err == nil && !bytes.HasPrefix(b, h.encode()) {
			t.Fatalf("%x read as %+v", b, h)
		}
	})
}

func FuzzFrames(f *testing.F) {
	f.Add([]byte("\x13\x00\x00\x00\x01\x07\x00\x00\x00\x00\x00\x00\x00\x01\x00\x00\x00\x01mbody"))
	f.Fuzz(func(t *testing.T, b []byte) {
		frame, err := readFrame(bufio.NewReader(bytes.NewReader(b)))
		if err != nil {
			return
		}
		parseRequest(frame)
		parseResponse(frame)
	})
}
