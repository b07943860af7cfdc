package listen

import (
	"log/slog"
	"os"
)

// Descriptors divides the process's file descriptors between HTTP connections and everything else.
// Connections get only the remainder, so they cannot prevent the log from opening a file. It is not safe for
// concurrent use.
type Descriptors struct {
	most    int // the open-file limit; 0 if unknown
	count   func() int
	own     int // open descriptors other than connections, when last counted
	lowered bool
	ports   int // the number of ports, which share the remainder equally
}

// ownDescriptors is the assumed number of open files if they cannot be counted.
const ownDescriptors = 128

// NewDescriptors raises the process's open-file limit as far as it may.
func NewDescriptors() *Descriptors {
	return &Descriptors{most: raiseDescriptors(), count: openDescriptors, own: ownDescriptors}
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
	// Leave out the descriptor that we opened to read the directory.
	return len(names) - 1
}

// fit lowers the connection limits to the available descriptors, given open connections. It reserves 1/8 of
// all descriptors, at least 32, for other files.
func (d *Descriptors) fit(want Limits, open int, log *slog.Logger) Limits {
	if d.most == 0 {
		return want
	}

	if n := d.count(); n >= 0 {
		d.own = max(n-open, 0)
	}
	capacity := (d.most - d.own - max(d.most/8, 32)) / max(d.ports, 1)
	if capacity >= want.Served+want.Crowded+want.Local {
		d.lowered = false
		return want
	}

	capacity = max(capacity, 8)
	fits := Limits{Crowded: min(want.Crowded, capacity/8), Local: min(want.Local, capacity/8)}
	fits.Served = min(want.Served, capacity-fits.Crowded-fits.Local)
	// Allow more than Served, so that idle connections are evicted even if all come from one address.
	fits.PerAddress = min(want.PerAddress, fits.Served+fits.Crowded)

	if !d.lowered {
		log.Warn("limits.connections is lowered to fit the open-file limit; raise that limit (ulimit -n, LimitNOFILE)",
			"limits.connections", want.Served, "lowered_to", fits.Served, "open_files_limit", d.most, "needed_beside", d.own)
	}
	d.lowered = true
	return fits
}

// Fit gives each port the wanted limits, or lower ones if descriptors are short. It then closes excess idle connections.
func (d *Descriptors) Fit(ports []*Listener, want Limits, log *slog.Logger) {
	open := 0
	for _, l := range ports {
		open += l.opened()
	}

	d.ports = len(ports)
	fits := d.fit(want, open, log)
	for _, l := range ports {
		l.resize(fits)
		if d.lowered {
			l.trim()
		}
	}
}

func (l *Listener) opened() int {
	l.mu.Lock()
	defer l.mu.Unlock()
	return l.mu.open
}

// trim closes idle unauthenticated connections, longest idle first, while too many are open.
func (l *Listener) trim() {
	for {
		l.mu.Lock()
		front := l.mu.idle.Front()
		if front == nil || l.mu.open <= l.mu.limits.Served {
			l.mu.Unlock()
			return
		}

		c := front.Value.(*limitedConn)
		l.unlistLocked(c)
		l.mu.Unlock()
		_ = c.Close()
	}
}
