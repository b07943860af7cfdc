package main

import (
	"context"
	"fmt"
	"log/slog"
	"net"
	"os"
	"strconv"
	"sync/atomic"
	"time"

	"golang.org/x/sys/unix"
)

// notifier reports the process state to the service manager (sd_notify). Without one, it does nothing.
type notifier struct {
	socket string // $NOTIFY_SOCKET
	log    *slog.Logger
	up     atomic.Bool // READY=1 was sent
}

func (n *notifier) send(state string) {
	if n.socket == "" {
		return
	}

	// A leading @ denotes a socket in the abstract namespace.
	name := n.socket
	if name[0] == '@' {
		name = "\x00" + name[1:]
	}

	c, err := net.DialUnix("unixgram", nil, &net.UnixAddr{Name: name, Net: "unixgram"})
	if err == nil {
		_, err = c.Write([]byte(state))
		_ = c.Close()
	}
	if err != nil {
		n.log.Warn("cannot notify the service manager", "state", state, "error", err)
	}
}

func (n *notifier) ready() {
	n.up.Store(true)
	n.send("READY=1")
}

// watchdog sends keep-alives while the node makes progress. Without them, the service manager restarts it.
func (n *notifier) watchdog(ctx context.Context, interval time.Duration, progress func(context.Context) error) {
	tick := time.NewTicker(interval)
	defer tick.Stop()

	for {
		checkCtx, cancel := context.WithTimeout(ctx, interval)
		err := progress(checkCtx)
		cancel()
		switch {
		case err == nil:
			n.send("WATCHDOG=1")
		case ctx.Err() == nil:
			n.log.Error("no progress: withholding the watchdog keep-alive", "error", err)
		}

		select {
		case <-tick.C:
		case <-ctx.Done():
			return
		}
	}
}

// watchdogInterval returns half of the unit's WatchdogSec, or 0 if this process has no watchdog.
func watchdogInterval(getenv func(string) string) time.Duration {
	if pid := getenv("WATCHDOG_PID"); pid != "" && pid != strconv.Itoa(os.Getpid()) {
		return 0
	}

	usec, err := strconv.ParseInt(getenv("WATCHDOG_USEC"), 10, 64)
	if err != nil || usec <= 0 {
		return 0
	}
	return time.Duration(usec) * time.Microsecond / 2
}

func (n *notifier) stopping() { n.send("STOPPING=1") }

// reloading and reloaded bracket a reload. Both do nothing before the node is ready, because READY=1 would
// report readiness too early and start the watchdog.
func (n *notifier) reloading() {
	var t unix.Timespec
	if n.up.Load() && unix.ClockGettime(unix.CLOCK_MONOTONIC, &t) == nil {
		n.send(fmt.Sprintf("RELOADING=1\nMONOTONIC_USEC=%d", t.Nano()/1000))
	}
}

func (n *notifier) reloaded() {
	if n.up.Load() {
		n.send("READY=1")
	}
}
