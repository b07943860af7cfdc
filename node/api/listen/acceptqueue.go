package listen

import (
	"net"
	"syscall"
)

// acceptQueue is how many connections may wait in the kernel for Accept, which listen(2) calls the backlog.
//
// The kernel hands them over oldest first. Go asks for the system's maximum, usually 4,096, and a busy node can take longer
// to accept that many than its clients wait. It would then see only callers who have left. When the queue is full, the
// kernel ignores a new connection, and the client's kernel tries again after a second.
const acceptQueue = 512

// shortenAcceptQueue applies acceptQueue to a real socket. Go has no option for that, but listening again changes the length.
// If it fails, the port still works with its longer queue.
func shortenAcceptQueue(l net.Listener) {
	control(l, func(fd uintptr) { _ = syscall.Listen(int(fd), acceptQueue) })
}
