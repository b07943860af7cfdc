package history

import (
	"bytes"
	"os"
	"path/filepath"
	"testing"

	"github.com/stretchr/testify/require"
)

func TestReadReturnsTheWrittenRecords(t *testing.T) {
	dir := t.TempDir()
	late := Op{T: 20, Type: OK, Client: "w1", Seq: 1, F: Write, Acks: []Ack{{ID: "a", Position: "3.0"}}}
	early := Op{T: 10, Type: Invoke, Client: "w2", Seq: 1, F: WriteOffset, Offset: &Offset{}}
	for name, op := range map[string]Op{"a.jsonl": late, "b.jsonl": early} {
		w, err := Create[Op](filepath.Join(dir, name))
		require.NoError(t, err)
		w.Append(op)
		require.NoError(t, w.Close())
	}
	ops, err := ReadOps(dir)
	require.NoError(t, err)
	require.Equal(t, []Op{early, late}, ops, "ordered by time; an offset of 0 is not an absent offset")
}

func TestReadNamesTheBrokenRecord(t *testing.T) {
	path := filepath.Join(t.TempDir(), "x.jsonl")
	require.NoError(t, os.WriteFile(path, []byte("{\"t\":1}\n{\"t\":"), 0o600))
	_, err := Read[Op](path)
	require.ErrorContains(t, err, "record 2")
}

// A history is incomplete if it was never closed or was truncated, even at a record boundary. Read still returns its
// records.
func TestReadReportsAnIncompleteHistory(t *testing.T) {
	dir := t.TempDir()
	path := filepath.Join(dir, "w1.jsonl")
	w, err := Create[Op](path)
	require.NoError(t, err)
	for i := range 3 {
		w.Append(Op{Client: "w1", Seq: uint64(i)})
	}
	require.NoError(t, w.buf.Flush())
	_, err = ReadOps(dir)
	require.ErrorContains(t, err, "was never closed")
	require.NoError(t, w.Close())
	_, err = ReadOps(dir)
	require.NoError(t, err)

	b, err := os.ReadFile(path)
	require.NoError(t, err)
	require.NoError(t, os.WriteFile(path, b[:bytes.LastIndexByte(b[:len(b)-1], '\n')+1], 0o600))
	ops, err := ReadOps(dir)
	require.ErrorContains(t, err, "has 2 records of 3")
	require.Len(t, ops, 2)
}
