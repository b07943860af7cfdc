package node

import (
	"log/slog"
	"os"

	"penstock/node/config"
)

// descriptors divides the process's file descriptors between HTTP connections and everything else.
// Connections get only the remainder, so they cannot prevent the log from opening a file. serve uses it
// before the loops start, and after that only reloads does.
type descriptors struct {
	most    int // the open-file limit; 0 if unknown
	count   func() int
	own     int // open descriptors other than connections, when last counted
	lowered bool
}

// ownDescriptors is the assumed number of open files if they cannot be counted.
const ownDescriptors = 128

func newDescriptors() *descriptors {
	return &descriptors{most: raiseDescriptors(), count: openDescriptors, own: ownDescriptors}
}

// openDescriptors counts this process's open descriptors, or returns -1.
func openDescriptors() int {
	d, err := os.Open("/dev/fd")
	if err != nil {
		return -1
	}
	defer d.Close()
	names, err := d.Readdirnames(-1)
	if err != nil {
		return -1
	}
	return len(names) - 1
}

// fit lowers the connection limits to the available descriptors, given open connections. It reserves 1/8 of
// all descriptors, at least 32, for other files.
func (d *descriptors) fit(want connLimits, open int, log *slog.Logger) connLimits {
	if d.most == 0 {
		return want
	}
	if n := d.count(); n >= 0 {
		d.own = max(n-open, 0)
	}
	room := d.most - d.own - max(d.most/8, 32)
	if room >= want.most+want.extra+want.local {
		d.lowered = false
		return want
	}
	room = max(room, 8)
	fits := connLimits{extra: min(want.extra, room/8), local: min(want.local, room/8)}
	fits.most = min(want.most, room-fits.extra-fits.local)
	// Allow more than most, so that idle connections are evicted even if all come from one address.
	fits.each = min(want.each, fits.most+fits.extra)
	if !d.lowered {
		log.Warn("limits.connections is lowered to fit the open-file limit; raise that limit (ulimit -n, LimitNOFILE)",
			"limits.connections", want.most, "lowered_to", fits.most, "open_files_limit", d.most, "needed_beside", d.own)
	}
	d.lowered = true
	return fits
}

// fitConnections adjusts the listener to the available descriptors and closes excess idle connections.
func (n *Node) fitConnections(limits config.Limits) {
	n.listener.resize(n.descriptors.fit(connectionLimits(limits), n.listener.opened(), n.log))
	if n.descriptors.lowered {
		n.listener.trim()
	}
}

func (l *connLimit) opened() int {
	l.mu.Lock()
	defer l.mu.Unlock()
	return l.mu.open
}

// trim closes idle unauthenticated connections, longest idle first, while too many are open.
func (l *connLimit) trim() {
	for {
		l.mu.Lock()
		front := l.mu.idle.Front()
		if front == nil || l.mu.open <= l.mu.limits.most {
			l.mu.Unlock()
			return
		}
		c := front.Value.(*limitedConn)
		l.unlistLocked(c)
		l.mu.Unlock()
		_ = c.Close()
	}
}
