package main

import (
	"bytes"
	"net"
	"os"
	"time"

	"golang.org/x/sys/unix"
)

// serveEach calls serve for each connection to a new port, until the listener is closed.
func serveEach(serve func(net.Conn)) (net.Listener, error) {
	l, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		return nil, err
	}

	go func() {
		for c, err := l.Accept(); err == nil; c, err = l.Accept() {
			go func() {
				defer c.Close()
				serve(c)
			}()
		}
	}()
	return l, nil
}

// delayTo starts a proxy that adds roundTrip to the way to target and back. It does not limit the bandwidth.
func delayTo(target string, roundTrip time.Duration) (net.Listener, error) {
	return serveEach(func(near net.Conn) {
		if far, err := net.Dial("tcp", target); err == nil {
			go copyLater(far, near, roundTrip/2)
			copyLater(near, far, roundTrip/2)
		}
	})
}

// copyLater copies from one connection to the other, holding back each piece for the delay. It closes the destination at
// the end.
func copyLater(to, from net.Conn, delay time.Duration) {
	defer to.Close()

	// Go's timers may be a millisecond late, which is more than the delay.
	fd, err := unix.TimerfdCreate(unix.CLOCK_MONOTONIC, unix.TFD_NONBLOCK|unix.TFD_CLOEXEC)
	if err != nil {
		return
	}
	timer := os.NewFile(uintptr(fd), "timer")
	defer timer.Close()

	type piece struct {
		data []byte
		due  time.Time
	}
	pieces := make(chan piece, 1024)
	go func() {
		defer close(pieces)
		b := make([]byte, 256<<10)
		for n, err := from.Read(b); err == nil; n, err = from.Read(b) {
			pieces <- piece{bytes.Clone(b[:n]), time.Now().Add(delay)}
		}
	}()

	for p := range pieces {
		if left := time.Until(p.due); left > 0 && unix.TimerfdSettime(fd, 0, &unix.ItimerSpec{Value: unix.NsecToTimespec(int64(left))}, nil) == nil {
			_, _ = timer.Read(make([]byte, 8))
		}
		_, _ = to.Write(p.data) // after a failure, the other direction closes from
	}
}
