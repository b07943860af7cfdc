package listen

import (
	"math"

	"golang.org/x/sys/unix"
)

// refuseConnections makes the kernel refuse new connections to a listening socket, by binding it to a network interface that
// does not exist. Handshakes that have begun still complete. If it fails, as before Linux 5.7, the socket stays as it is.
func refuseConnections(fd uintptr) {
	_ = unix.SetsockoptInt(int(fd), unix.SOL_SOCKET, unix.SO_BINDTOIFINDEX, math.MaxInt32)
}
