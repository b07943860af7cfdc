package peer

import (
	"cmp"
	"net"
	"syscall"
)

// Anyone who reaches a port can open connections, and refusing one costs about 40 µs of CPU, mostly in the kernel.
// An unlimited flood would take a whole core and delay every commit. So a port accepts connections at a fixed rate,
// and the kernel drops the excess almost for free. See docs/decisions/0029 for the cost.
const (
	acceptsPerSecond = 4000
	acceptBurst      = 8 // covers the millisecond by which a sleep may be late
	// backlog is the number of connections that may wait in the kernel. At the rate above they wait a quarter of
	// a second, well within the deadline of a handshake. The system's default may be 64 times as large.
	backlog = 1024
)

// limitBacklog replaces the backlog of a listening socket. Package net has no option for it.
func limitBacklog(ln *net.TCPListener) error {
	raw, err := ln.SyscallConn()
	if err != nil {
		return err
	}
	var listenErr error
	err = raw.Control(func(fd uintptr) { listenErr = syscall.Listen(int(fd), backlog) })
	return cmp.Or(err, listenErr)
}
