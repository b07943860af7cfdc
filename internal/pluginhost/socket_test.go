package pluginhost

import (
	"net"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"
)

// listenInLongDirectory listens on a relative path, as a plugin does, and returns the socket's absolute path.
func listenInLongDirectory(t *testing.T) string {
	dir := filepath.Join(t.TempDir(), strings.Repeat("long", 40))
	require.NoError(t, os.Mkdir(dir, 0o700))
	t.Chdir(dir)

	l, err := net.Listen("unix", "plugin.sock")
	require.NoError(t, err)
	t.Cleanup(func() { _ = l.Close() })
	return filepath.Join(dir, "plugin.sock")
}

func TestASocketWithALongPathCanBeReached(t *testing.T) {
	conn, err := dialSocket(t.Context(), listenInLongDirectory(t))
	require.NoError(t, err)
	require.NoError(t, conn.Close())
}

func TestALinkReachesALongSocketPathAndLeavesNothingBehind(t *testing.T) {
	socket := listenInLongDirectory(t)
	require.NoError(t, os.Mkdir("links", 0o700))

	conn, err := dialThroughLink(t.Context(), socket, "links")
	require.NoError(t, err)
	require.NoError(t, conn.Close())

	_, err = dialThroughLink(t.Context(), socket+".missing", "links")
	require.ErrorIs(t, err, os.ErrNotExist)

	left, err := os.ReadDir("links")
	require.NoError(t, err)
	require.Empty(t, left)
	require.FileExists(t, socket)
}
