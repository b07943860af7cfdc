package peer

import (
	"cmp"
	"net"
	"syscall"
)

// Anyone who reaches a port can open connections, and rejecting one costs about 40 µs of CPU, mostly in the kernel.
// An unlimited flood would take a whole core and delay every commit. So a port accepts connections at a fixed rate,
// and the kernel drops the excess almost for free. See
// docs/internals/design/membership.md#peer-authentication for the cost.
const (
	acceptsPerSecond = 4000
	acceptBurst      = 8 // covers the millisecond by which a sleep may be late

	// backlog is the number of connections that may wait in the kernel. Members need only a few. The system's
	// default is thousands, and a member behind so many unauthenticated callers could miss the deadline of its handshake.
	backlog = 128
)

// limitBacklog replaces the backlog of a listening socket. Package net has no option for it.
func limitBacklog(ln net.Listener) error {
	socket, ok := ln.(*net.TCPListener)
	if !ok {
		return nil // a simulated one
	}

	raw, err := socket.SyscallConn()
	if err != nil {
		return err
	}

	var listenErr error
	err = raw.Control(func(fd uintptr) { listenErr = syscall.Listen(int(fd), backlog) })
	return cmp.Or(err, listenErr)
}
