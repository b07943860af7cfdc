package listen

import (
	"context"
	"errors"
	"net"
	"net/http"
	"syscall"
	"time"

	"golang.org/x/sys/unix"

	"penstock/internal/loop"
)

const (
	// handshakeTime is how long a stopping port waits for the TCP handshakes that have already begun.
	handshakeTime = 50 * time.Millisecond
	// coolDown is how long after its last activity a connection may still be expected to bring a webhook.
	coolDown = 2 * time.Second
	// stopPoll is the time between two looks at the connections of a stopping port.
	stopPoll = 5 * time.Millisecond
)

// Retire takes the port out of use without failing an inbound webhook, because some senders never retry. A proxy safely
// repeats a request elsewhere if its connection is refused, but not once it has sent the request. So Retire refuses new
// connections, and lets server respond to the webhooks on open ones. Every response must already close its connection.
//
// When it returns, no webhook can get a response any more: only connections that are busy with another request are left,
// and they close after it. If ctx ends first, the unfinished webhooks lose their connections.
func (l *Listener) Retire(ctx context.Context, server *http.Server) {
	l.stopAccepting(ctx)

	// Closing an idle connection fails a request that is just being sent on it, so those in recent use get time to cool down.
	l.awaitWebhooks(ctx)
	server.SetKeepAlivesEnabled(false) // closes the idle ones
	l.awaitWebhooks(ctx)               // those that came in just before

	for _, c := range l.connections((*limitedConn).mayBringWebhookLocked) {
		_ = c.Close()
	}
}

// stopAccepting closes the socket. That would reset the connections that the kernel has established but Accept has not
// taken, so it first has the kernel refuse new ones, where it can, and waits for Accept to catch up.
func (l *Listener) stopAccepting(ctx context.Context) {
	control(l.Listener, refuseConnections)
	loop.Sleep(ctx, handshakeTime)

	// Where the kernel can't refuse them, a flood would keep the queue filled.
	queued, cancel := context.WithTimeout(ctx, coolDown)
	defer cancel()
	for l.connectionWaits() && loop.Sleep(queued, stopPoll) {
	}

	l.retired.Store(true)
	_ = l.Listener.Close()

	// Accept may have just taken a connection that it has not registered yet.
	select {
	case <-l.acceptedLast:
	case <-l.done:
	case <-queued.Done():
	}
}

func (l *Listener) connectionWaits() (waits bool) {
	control(l.Listener, func(fd uintptr) {
		ready, err := unix.Poll([]unix.PollFd{{Fd: int32(fd), Events: unix.POLLIN}}, 0)
		waits = ready > 0 || errors.Is(err, unix.EINTR)
	})
	return waits
}

// control calls f with the descriptor of a real, open socket, and does nothing for any other listener.
func control(l net.Listener, f func(fd uintptr)) {
	socket, ok := l.(syscall.Conn)
	if !ok {
		return
	}

	if raw, err := socket.SyscallConn(); err == nil {
		_ = raw.Control(f)
	}
}

// awaitWebhooks waits until no connection serves a webhook, or is likely to bring one.
func (l *Listener) awaitWebhooks(ctx context.Context) {
	for len(l.connections((*limitedConn).expectsWebhookLocked)) > 0 && loop.Sleep(ctx, stopPoll) {
	}
}

// connections returns the open connections that match. It calls matches with l.mu held.
func (l *Listener) connections(matches func(*limitedConn) bool) (found []*limitedConn) {
	l.mu.Lock()
	defer l.mu.Unlock()

	for c := range l.mu.conns {
		if matches(c) {
			found = append(found, c)
		}
	}
	return found
}

// mayBringWebhookLocked reports whether the connection serves a webhook, or could still start to once keep-alive is off.
func (c *limitedConn) mayBringWebhookLocked() bool {
	if c.cancel != nil {
		return c.servesWebhook
	}
	return !c.used || c.received.Load()
}

// expectsWebhookLocked reports whether a stopping port should wait for the connection.
func (c *limitedConn) expectsWebhookLocked() bool {
	if c.cancel != nil {
		return c.servesWebhook
	}

	warm := time.Since(c.opened)-time.Duration(c.activeAt.Load()) < coolDown
	return warm && (c.servedWebhook || c.mayBringWebhookLocked())
}
