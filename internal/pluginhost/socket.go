package pluginhost

import (
	"context"
	"fmt"
	"net"
	"os"
	"path/filepath"
	"runtime"
)

// maxSocketPath is the longest path of a Unix socket that works everywhere. macOS has 104 bytes for it, including the
// terminating zero, and Linux has 108.
const maxSocketPath = 103

// dialSocket connects to a Unix socket, however long the path of its directory is.
func dialSocket(ctx context.Context, path string) (net.Conn, error) {
	switch {
	case len(path) <= maxSocketPath:
		return dialUnix(ctx, path)
	case runtime.GOOS == "linux":
		return dialThroughProc(ctx, path)
	default:
		// TMPDIR may be the very reason why the path is too long.
		return dialThroughLink(ctx, path, "/tmp")
	}
}

// dialThroughProc names the socket's directory by a file descriptor. It writes nothing, so it also works in a container
// whose root file system is read-only.
func dialThroughProc(ctx context.Context, path string) (net.Conn, error) {
	dir, err := os.Open(filepath.Dir(path))
	if err != nil {
		return nil, err
	}
	defer dir.Close()

	return dialUnix(ctx, fmt.Sprintf("/proc/self/fd/%d/%s", dir.Fd(), filepath.Base(path)))
}

// dialThroughLink reaches the socket through a symbolic link under shortDir, which exists only during the call. The link
// gets a directory of mode 0700, so that no other user can redirect it. path must be absolute.
func dialThroughLink(ctx context.Context, path, shortDir string) (net.Conn, error) {
	dir, err := os.MkdirTemp(shortDir, "penstock-")
	if err != nil {
		return nil, err
	}
	defer os.RemoveAll(dir)

	link := filepath.Join(dir, "socket")
	if err := os.Symlink(path, link); err != nil {
		return nil, err
	}
	return dialUnix(ctx, link)
}

func dialUnix(ctx context.Context, path string) (net.Conn, error) {
	var dialer net.Dialer
	return dialer.DialContext(ctx, "unix", path)
}
