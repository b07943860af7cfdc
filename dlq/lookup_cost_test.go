package dlq

import (
	"strings"
	"sync/atomic"
	"testing"

	"github.com/stretchr/testify/require"

	"penstock/internal/delivery"
	"penstock/internal/vfs"
	"penstock/internal/vfs/memfs"
)

// meteredFS counts the bytes that are read from its files.
type meteredFS struct {
	vfs.FS
	read atomic.Int64
}

func (m *meteredFS) Open(name string) (vfs.File, error) {
	f, err := m.FS.Open(name)
	if err != nil {
		return nil, err
	}
	return meteredFile{f, &m.read}, nil
}

type meteredFile struct {
	vfs.File
	read *atomic.Int64
}

func (f meteredFile) ReadAt(p []byte, offset int64) (int, error) {
	n, err := f.File.ReadAt(p, offset)
	f.read.Add(int64(n))
	return n, err
}

func TestALookupReadsOnlyItsRecordWhereverThatHasMoved(t *testing.T) {
	const maxBytesPerLookup = 8 << 10

	fsys := &meteredFS{FS: memfs.New()}
	v := open(t, fsys)
	repeated := record(50)
	repeated.Owner = "n2"

	requireCheapLookups := func(after string) {
		t.Helper()
		for _, want := range []Record{record(20), repeated, record(150), record(200)} {
			fsys.read.Store(0)
			got, _, err := v.Get(want.ID)
			require.NoError(t, err)
			require.Equal(t, want, got, after)

			_, lines, err := v.Lines(t.Context(), []string{want.ID}, func(delivery.EmitterRef) bool { return true }, 1<<20)
			require.NoError(t, err)
			require.Equal(t, lineOf(t, want), string(lines), after)
			require.Less(t, fsys.read.Load(), int64(2*maxBytesPerLookup), after)
		}
	}

	require.NoError(t, v.Append(t.Context(), append(records(1, 100), repeated)))
	require.NoError(t, v.sealActive())
	require.NoError(t, v.Append(t.Context(), records(101, 120)))
	require.NoError(t, v.Append(t.Context(), records(121, 200)))
	requireCheapLookups("appends")

	require.NoError(t, v.Update(t.Context(), resolved(3, 103)))
	requireCheapLookups("a rewrite")

	require.NoError(t, v.compact())
	require.Len(t, v.sealed, 1)
	requireCheapLookups("a merge")

	name := sealedName(v.sealed[0].number)
	require.NoError(t, v.Close())
	writeFile(t, fsys, name, "damaged\n"+readFile(t, fsys, name))
	v = open(t, fsys)
	requireCheapLookups("a start that has quarantined a line")
}

func TestALookupFindsARecordThatAnEditHasMoved(t *testing.T) {
	fsys := memfs.New()
	v := open(t, fsys)
	require.NoError(t, v.Append(t.Context(), records(1, 3)))
	require.NoError(t, v.sealActive())
	writeFile(t, fsys, sealedName(1), strings.TrimPrefix(readFile(t, fsys, sealedName(1)), lineOf(t, record(1))))

	for n, exists := range map[int]bool{1: false, 2: true, 3: true} {
		got, found, err := v.Get(record(n).ID)
		require.NoError(t, err)
		require.Equal(t, exists, found)
		require.Equal(t, exists, got.ID == record(n).ID)
	}
}

func TestResponsesOfLineAgreesWithParseLine(t *testing.T) {
	tricky := record(1)
	tricky.Reason = `,"attempts":[,"event":{`
	tricky.Event.Data = []byte(`{"a":1,"attempts":[{"response":"in the data"}],"event":{}}`)
	withoutAttempts := tricky
	withoutAttempts.Attempts = nil

	for _, r := range []Record{record(1), tricky, withoutAttempts} {
		emitter, responses, err := ResponsesOfLine([]byte(lineOf(t, r)))
		require.NoError(t, err)
		require.Equal(t, r.EmitterRef, emitter)
		require.Len(t, responses, len(r.Attempts))
		for i, attempt := range r.Attempts {
			require.True(t, attempt.Body.Equal(responses[i]))
		}
	}
}
