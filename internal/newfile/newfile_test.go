package newfile

import (
	"errors"
	"io"
	"os"
	"path/filepath"
	"testing"

	"github.com/stretchr/testify/require"
)

// The file appears only when it is complete. Leftovers of a failure or a kill do not block the next try.
func TestAFileIsWrittenWholeOrNotAtAll(t *testing.T) {
	dir := t.TempDir()
	file := filepath.Join(dir, "backup.jsonl")
	early := errors.New("it ended early")
	require.ErrorIs(t, Write(file, func(w io.Writer) error { _, _ = io.WriteString(w, "half"); return early }), early)
	left, err := os.ReadDir(dir)
	require.NoError(t, err)
	require.Empty(t, left)

	require.NoError(t, os.WriteFile(file+".part", []byte("of a run that was killed, and longer"), 0o644))
	require.NoError(t, Write(file, func(w io.Writer) error { _, err := io.WriteString(w, "whole"); return err }))
	b, err := os.ReadFile(file)
	require.NoError(t, err)
	require.Equal(t, "whole", string(b))
	info, err := os.Stat(file)
	require.NoError(t, err)
	require.Equal(t, os.FileMode(0o600), info.Mode().Perm())
	require.NoFileExists(t, file+".part")

	require.ErrorContains(t, Write(file, func(io.Writer) error { panic("not asked") }), "already exists")
}
