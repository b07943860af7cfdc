package archive

import (
	"bytes"
	"encoding/binary"
	"encoding/json"
	"errors"
	"io"
	"os"
	"slices"
	"testing"
	"testing/iotest"

	"github.com/stretchr/testify/require"
	"pgregory.net/rapid"

	"penstock/internal/formats"
)

type content struct {
	header  Header
	state   []byte
	entries []Entry
}

func decode(b []byte) (c content, err error) {
	r, err := NewReader(bytes.NewReader(b))
	if err != nil {
		return c, err
	}
	c.header = r.Header
	if c.state, err = io.ReadAll(r); err != nil {
		return c, err
	}
	err = r.Entries(func(e Entry) error {
		c.entries = append(c.entries, e)
		return nil
	})
	return c, err
}

func (c content) encode(t require.TestingT) []byte {
	var b bytes.Buffer
	require.NoError(t, Write(&b, c.header, bytes.NewReader(c.state), func(index uint64) (Entry, error) {
		return c.entries[index-c.header.Base-1], nil
	}))
	return b.Bytes()
}

func fixture(t testing.TB) ([]byte, content) {
	b, err := os.ReadFile("../testdata/format/orders.backup")
	require.NoError(t, err)
	c, err := decode(b)
	require.NoError(t, err)
	return b, c
}

func TestFixtureIsWrittenByteForByte(t *testing.T) {
	b, c := fixture(t)
	require.Len(t, c.entries, int(c.header.Index-c.header.Base))
	require.Equal(t, b, c.encode(t))
}

func TestRoundTrip(t *testing.T) {
	rapid.Check(t, func(t *rapid.T) {
		base := rapid.Uint64Range(MinBase, 1<<62).Draw(t, "base")
		size := rapid.IntRange(0, 100).Draw(t, "state")
		c := content{header: Header{Base: base, BaseTerm: 1, Index: base, Term: 1}, state: make([]byte, size)}
		for _, data := range rapid.SliceOf(rapid.String()).Draw(t, "entries") {
			c.header.Index++
			c.header.Term += rapid.Uint64Max(2).Draw(t, "term")
			c.entries = append(c.entries, Entry{c.header.Index, c.header.Term, rapid.Bool().Draw(t, "command"), []byte(data)})
		}

		got, err := decode(c.encode(t))
		require.NoError(t, err)
		require.Equal(t, c, got)
	})
}

func TestStateSpansFrames(t *testing.T) {
	_, c := fixture(t)
	for _, size := range []int{statePiece - 1, statePiece, statePiece + 1} {
		c.state = make([]byte, size)
		got, err := decode(c.encode(t))
		require.NoError(t, err)
		require.Equal(t, c, got)
	}
}

func TestEveryCutAndEveryChangedByteIsDetected(t *testing.T) {
	b, _ := fixture(t)
	for i := range b {
		_, err := decode(b[:i])
		require.ErrorIs(t, err, ErrDamaged, "cut at %d", i)

		changed, want := slices.Clone(b), ErrDamaged
		changed[i] ^= 1 << (i % 8)
		if i >= len(magic) && i < len(magic)+4 {
			want = formats.ErrOtherVersion
		}
		_, err = decode(changed)
		require.ErrorIs(t, err, want, "change at %d", i)
	}
	_, err := decode(append(b, 0))
	require.ErrorContains(t, err, "data follows")
}

func TestValidFramesFromAnotherBackupAreDetected(t *testing.T) {
	b, c := fixture(t)
	c.state[0]++
	const lastFrame = frameHead + 32 + 4
	_, err := decode(slices.Concat(c.encode(t)[:len(b)-lastFrame], b[len(b)-lastFrame:]))
	require.ErrorContains(t, err, "SHA-256")
}

func TestEntriesMustBeInOrder(t *testing.T) {
	for _, change := range []func([]Entry){
		func(e []Entry) { e[1].Index++ },
		func(e []Entry) { e[1].Term-- },
		func(e []Entry) { e[len(e)-1].Term++ },
	} {
		_, c := fixture(t)
		change(c.entries)
		_, err := decode(c.encode(t))
		require.ErrorIs(t, err, ErrDamaged)
	}
}

func TestReadErrorIsNotReportedAsDamage(t *testing.T) {
	_, err := NewReader(iotest.ErrReader(os.ErrPermission))
	require.ErrorIs(t, err, os.ErrPermission)
	require.NotErrorIs(t, err, ErrDamaged)
}

// FuzzReader also appends a frame with a valid CRC, because mutated bytes rarely get past the checksums.
func FuzzReader(f *testing.F) {
	b, _ := fixture(f)
	f.Add(b, byte(kindEnd), []byte{})
	f.Add(b[:len(magic)+4], byte(kindHeader), []byte(`{"base":2,"base_term":1,"index":3,"term":1}`))

	// This seed ends just before the frame of entry 6, which is found by its index and the first byte of its term.
	f.Add(b[:bytes.Index(b, []byte("\x06\x00\x00\x00\x00\x00\x00\x00\x02"))-frameHead], byte(kindEntry), make([]byte, entryHead))

	f.Fuzz(func(t *testing.T, start []byte, kind byte, payload []byte) {
		framed := bytes.NewBuffer(slices.Clone(start))
		require.NoError(t, writeFrame(framed, kind, nil, payload))

		for _, in := range [][]byte{start, framed.Bytes()} {
			c, err := decode(in)
			if errors.Is(err, ErrDamaged) || errors.Is(err, formats.ErrOtherVersion) {
				continue
			}
			require.NoError(t, err)

			again, err := decode(c.encode(t))
			require.NoError(t, err)
			require.Equal(t, c, again)
		}
	})
}

func TestImpossibleRangeIsNeitherWrittenNorRead(t *testing.T) {
	for name, h := range map[string]Header{
		"base too low":       {Base: MinBase - 1, BaseTerm: 1, Index: 5, Term: 1},
		"base after the end": {Base: 6, BaseTerm: 1, Index: 5, Term: 1},
		"no term":            {Base: 5, BaseTerm: 0, Index: 5, Term: 1},
		"term goes back":     {Base: 5, BaseTerm: 2, Index: 5, Term: 1},
	} {
		require.ErrorContains(t, Write(io.Discard, h, bytes.NewReader(nil), nil), "impossible range", name)

		header, err := json.Marshal(h)
		require.NoError(t, err)
		forged := bytes.NewBuffer(binary.LittleEndian.AppendUint32([]byte(magic), version))
		require.NoError(t, writeFrame(forged, kindHeader, nil, header))
		require.NoError(t, writeFrame(forged, kindState, nil, nil))

		_, err = NewReader(forged)
		require.ErrorIs(t, err, ErrDamaged, name)
	}
}

func TestEntryLargerThanOneReadComesBackWhole(t *testing.T) {
	_, c := fixture(t)
	c.entries[0].Data = bytes.Repeat([]byte("0123456"), 300_000)
	encoded := c.encode(t)

	r, err := NewReader(bytes.NewReader(encoded))
	require.NoError(t, err)
	require.NoError(t, r.Entries(func(e Entry) error {
		require.True(t, bytes.Equal(c.entries[e.Index-c.header.Base-1].Data, e.Data))
		return nil
	}))
	require.EqualValues(t, len(encoded), r.Size())
}

// failingWriter fails one write, and accepts those after it.
type failingWriter struct{ writes, failing int }

func (w *failingWriter) Write(b []byte) (int, error) {
	if w.writes++; w.writes == w.failing {
		return 0, os.ErrPermission
	}
	return len(b), nil
}

func TestWriteReportsEveryFailureOfItsInputAndOutput(t *testing.T) {
	_, c := fixture(t)
	entry := func(index uint64) (Entry, error) { return c.entries[index-c.header.Base-1], nil }

	var all failingWriter
	require.NoError(t, Write(&all, c.header, bytes.NewReader(c.state), entry))
	for failing := 1; failing <= all.writes; failing++ {
		err := Write(&failingWriter{failing: failing}, c.header, bytes.NewReader(c.state), entry)
		require.ErrorIs(t, err, os.ErrPermission, "write %d", failing)
	}

	require.ErrorIs(t, Write(io.Discard, c.header, iotest.ErrReader(os.ErrPermission), entry), os.ErrPermission)

	unreadable := func(uint64) (Entry, error) { return Entry{}, os.ErrPermission }
	require.ErrorIs(t, Write(io.Discard, c.header, bytes.NewReader(c.state), unreadable), os.ErrPermission)
}
