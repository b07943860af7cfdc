package main

import (
	"syscall"
	"time"

	"golang.org/x/sys/unix"
)

const (
	kernelSlack = 50 * time.Microsecond // the default; see PR_SET_TIMERSLACK(2const)
	ourSlack    = time.Millisecond
)

// relaxTimers lets the kernel end this process's sleeps up to a millisecond late. Go's monitor thread sleeps for 20 µs
// at a time while any goroutine is in a system call, which takes a quarter of the CPU of a single request. A lone request
// waits for no timer. An operator turns this off by starting the process with any other slack than the default.
func relaxTimers() {
	if slack, err := unix.PrctlRetInt(unix.PR_GET_TIMERSLACK, 0, 0, 0, 0); err == nil && slack == int(kernelSlack) {
		// Later threads and plugins inherit it. The call fails in a build with cgo, which then only needs more CPU.
		_, _, _ = syscall.AllThreadsSyscall(unix.SYS_PRCTL, unix.PR_SET_TIMERSLACK, uintptr(ourSlack), 0)
	}
}
