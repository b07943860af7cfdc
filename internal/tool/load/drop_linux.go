package load

import (
	"io"
	"net"

	"golang.org/x/sys/unix"
)

// unread is a dummy buffer. With MSG_TRUNC the kernel never writes to it (tcp(7)).
var unread [1 << 20]byte

// drop skips the next n bytes of a connection.
func drop(conn *net.TCPConn, n int64) error {
	raw, err := conn.SyscallConn()
	if err != nil {
		return err
	}

	var failed error
	if err := raw.Read(func(fd uintptr) (done bool) {
		for n > 0 {
			k, _, err := unix.Recvfrom(int(fd), unread[:min(n, int64(len(unread)))], unix.MSG_TRUNC)
			switch {
			case err == unix.EINTR:
			case err == unix.EAGAIN:
				return false // wait until there is more
			case err != nil:
				failed = err
				return true
			case k == 0:
				failed = io.ErrUnexpectedEOF
				return true
			default:
				n -= int64(k)
			}
		}
		return true
	}); err != nil {
		return err
	}
	return failed
}
