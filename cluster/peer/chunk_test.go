package peer

import (
	"bytes"
	"io"
	"slices"
	"strings"
	"testing"
	"testing/iotest"

	"github.com/stretchr/testify/require"
)

// encodeChunks returns the start of a connection with these chunks. An empty one is a pulse.
func encodeChunks(chunks ...string) []byte {
	var stream bytes.Buffer
	w := chunkWriter{w: &stream}
	for _, data := range chunks {
		w.write([]byte(data))
	}
	return stream.Bytes()
}

// decodeChunks returns the data of all chunks up to the first error.
func decodeChunks(stream io.Reader) (string, error) {
	r := newChunkReader(stream)
	var all strings.Builder
	for {
		data, err := r.next()
		if err != nil {
			return all.String(), err
		}
		all.Write(data)
	}
}

func TestChunksSurviveAnyDivisionIntoReads(t *testing.T) {
	chunks := []string{"a", "", strings.Repeat("b", maxChunk), "", "", strings.Repeat("c", maxChunk-1), "d"}
	whole := func(r io.Reader) io.Reader { return r }

	for _, divide := range []func(io.Reader) io.Reader{whole, iotest.HalfReader, iotest.OneByteReader} {
		got, err := decodeChunks(divide(bytes.NewReader(encodeChunks(chunks...))))
		require.ErrorIs(t, err, io.EOF)
		require.Equal(t, strings.Join(chunks, ""), got)
	}
}

// A faulty proxy works with whole writes, and so with whole chunks.
func TestAChunkOutOfPlaceFailsItsChecksum(t *testing.T) {
	stream := encodeChunks("one", "two", "six")
	size := len(stream) / 3
	one, two, six := stream[:size], stream[size:2*size], stream[2*size:]

	for name, damaged := range map[string][]byte{
		"lost":     slices.Concat(one, six),
		"repeated": slices.Concat(one, one, two),
		"swapped":  slices.Concat(one, six, two),
		"zeroed":   slices.Concat(one, make([]byte, size), six),
	} {
		got, err := decodeChunks(bytes.NewReader(damaged))
		require.ErrorIs(t, err, errChecksum, name)
		require.Equal(t, "one", got, name)
	}
}

func TestAnIncompleteChunkIsNeverPassedOn(t *testing.T) {
	stream := encodeChunks("data")
	for size := range len(stream) {
		got, err := decodeChunks(bytes.NewReader(stream[:size]))
		require.ErrorIs(t, err, io.EOF)
		require.Empty(t, got)
	}
}

func TestChunksAllocateNothing(t *testing.T) {
	var stream bytes.Buffer
	w := chunkWriter{w: &stream}
	r := newChunkReader(&stream)
	data := make([]byte, maxChunk)

	require.Zero(t, testing.AllocsPerRun(10, func() {
		w.write(data)
		r.next()
	}))
}

func FuzzChunksYieldOnlyWhatWasSent(f *testing.F) {
	f.Add("first", "second", uint(0), byte(5))
	f.Add("", "second", uint(1), byte(0xff))

	f.Fuzz(func(t *testing.T, first, second string, at uint, change byte) {
		if change == 0 || max(len(first), len(second)) > maxChunk {
			return
		}
		stream := encodeChunks(first, second)
		stream[at%uint(len(stream))] ^= change

		got, err := decodeChunks(bytes.NewReader(stream))
		require.ErrorIs(t, err, errChecksum)
		require.Contains(t, []string{"", first}, got)
	})
}
