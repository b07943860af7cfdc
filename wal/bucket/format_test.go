package bucket

import (
	"bytes"
	"testing"

	"github.com/google/uuid"
	"github.com/stretchr/testify/require"

	"penstock/internal/formats"
	"penstock/internal/testkit/frozen"
)

var sampleSegment = segment{
	cluster: uuid.UUID{1},
	epoch:   2,
	number:  9,
	entries: []Entry{
		{Index: 5, Term: 2 << 16, Type: 1, Data: []byte{}}, {Index: 6, Term: 2 << 16, Data: []byte("command")},
	},
}

// checkFixture checks that encoded equals the committed fixture and decodes to want. Any flipped byte or truncation must
// count as damage, and a higher version as too new.
func checkFixture[T any](t *testing.T, name string, want T, encoded []byte, decode func([]byte) (T, error)) {
	data := frozen.Equal(t, "testdata/format/"+name+".bin", encoded)

	got, err := decode(data)
	require.NoError(t, err)
	require.Equal(t, want, got)

	for i := range data {
		flipped := bytes.Clone(data)
		flipped[i] ^= 1
		for _, bad := range [][]byte{flipped, data[:i]} {
			_, err = decode(bad)
			require.ErrorIs(t, err, ErrDamaged, "%s, byte %d", name, i)
		}
	}

	// Raise the version, which follows the four bytes of the magic, and replace the checksum at the end.
	data[4]++
	_, err = decode(endFrame(data[:len(data)-4]))
	require.ErrorIs(t, err, formats.ErrOtherVersion)
}

func TestFixturesDecodeAndEveryDamagedByteIsNoticed(t *testing.T) {
	h := Head{
		ClusterID:   uuid.UUID{1},
		ClusterName: "prod",
		Epoch:       2,
		ActiveNode:  ActiveNode{Node: "a", Address: "a:7070"},
		Released:    true,
		Nonce:       uuid.UUID{3},
		Catalog:     "catalog/c",
		Collected:   Mark{Number: 8, Index: 4},
		Durable:     Mark{Number: 9, Index: 6},
	}
	c := catalog{
		Snapshot: Snapshot{Index: 4, Base: 2, BaseTerm: 1},
		State:    []part{{Key: "snapshot/s", Bytes: 17}},
		Packs:    []part{{Key: "pack/p", Bytes: 99, Last: 4}},
	}
	state := []byte("state")

	checkFixture(t, "log", sampleSegment, sampleSegment.encode(), func(b []byte) (segment, error) { return decodeSegment("", b) })
	checkFixture(t, "head", h, encodeJSON(headMagic, h), func(b []byte) (Head, error) { return decodeJSON[Head]("", headMagic, b) })
	checkFixture(t, "catalog", c, encodeJSON(catalogMagic, c), func(b []byte) (catalog, error) { return decodeJSON[catalog]("", catalogMagic, b) })
	checkFixture(t, "snapshot", state, frame(snapshotMagic, state), func(b []byte) ([]byte, error) { return unframe("", snapshotMagic, b) })
}

func FuzzSegment(f *testing.F) {
	body, _ := unframe("", segmentMagic, sampleSegment.encode())
	for i := range len(body) + 1 {
		f.Add(body[:i])
	}

	f.Fuzz(func(t *testing.T, body []byte) {
		data := frame(segmentMagic, body)
		if s, err := decodeSegment("", data); err == nil {
			require.Equal(t, data, s.encode())
		}
	})
}
