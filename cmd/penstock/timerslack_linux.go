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

// relaxTimers lets the kernel end this process's sleeps up to a millisecond late. While any goroutine is in a system call,
// Go's monitor thread wakes every 20 µs, which accounts for a quarter of the CPU time of a single request. Such a request
// does not get slower, because it waits for no timer.
//
// An operator can turn this off by starting the process with a timer slack other than the default.
func relaxTimers() {
	if slack, err := unix.PrctlRetInt(unix.PR_GET_TIMERSLACK, 0, 0, 0, 0); err == nil && slack == int(kernelSlack) {
		// Later threads and plugins inherit it. The call fails in a build with cgo, which then only needs more CPU.
		_, _, _ = syscall.AllThreadsSyscall(unix.SYS_PRCTL, unix.PR_SET_TIMERSLACK, uintptr(ourSlack), 0)
	}
}
