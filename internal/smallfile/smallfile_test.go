package smallfile

import (
	"io/fs"
	"os"
	"path/filepath"
	"syscall"
	"testing"

	"github.com/stretchr/testify/require"
)

func fileWith(t *testing.T, content string) string {
	t.Helper()
	path := filepath.Join(t.TempDir(), "file")
	require.NoError(t, os.WriteFile(path, []byte(content), 0o600))
	return path
}

func newPipe(t *testing.T) string {
	t.Helper()
	path := filepath.Join(t.TempDir(), "pipe")
	require.NoError(t, syscall.Mkfifo(path, 0o600))
	return path
}

func TestReadFollowsLinksAndTakesAFileUpToItsLimit(t *testing.T) {
	link := filepath.Join(t.TempDir(), "link")
	require.NoError(t, os.Symlink(fileWith(t, "1234"), link))

	content, err := Read(link, 4)
	require.NoError(t, err)
	require.Equal(t, "1234", string(content))

	_, err = Read(link, 3)
	require.EqualError(t, err, "read "+link+": larger than 3 bytes")
}

func TestReadRejectsAnythingButARegularFile(t *testing.T) {
	for _, path := range []string{newPipe(t), t.TempDir(), "/dev/zero", os.DevNull} {
		_, err := Read(path, 4)
		require.ErrorIs(t, err, ErrNotRegular)
		require.ErrorContains(t, err, path)
	}
}

func TestReadDoesNotWaitForAPipeThatAppearsAtTheLastMoment(t *testing.T) {
	swapAndOpen := func(path string, flag int, mode fs.FileMode) (*os.File, error) {
		require.NoError(t, os.Rename(newPipe(t), path))
		return os.OpenFile(path, flag, mode)
	}

	_, _, err := ReadWith(swapAndOpen, fileWith(t, "1234"), 4)
	require.ErrorIs(t, err, ErrNotRegular)
}

func TestReadOnceTakesAPipeButNothingEndless(t *testing.T) {
	pipe := newPipe(t)
	written := make(chan error, 1)
	go func() { written <- os.WriteFile(pipe, []byte("1234"), 0o600) }()

	content, err := ReadOnce(pipe, 4)
	require.NoError(t, err)
	require.NoError(t, <-written)
	require.Equal(t, "1234", string(content))

	_, err = ReadOnce("/dev/zero", 4)
	require.ErrorContains(t, err, "larger than 4 bytes")
}
