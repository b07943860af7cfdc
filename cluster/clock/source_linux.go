package clock

import (
	"os"
	"strings"
	"time"
	"unsafe"

	"golang.org/x/sys/unix"
)

// System returns the machine's clocks. Boot is empty if the boot id is unreadable.
func System() Source {
	boot, err := os.ReadFile("/proc/sys/kernel/random/boot_id")
	if err != nil {
		// If the boot id is hidden from the process, outages are measured by the wall clock.
		boot = nil
	}
	return Source{Wall: time.Now, SinceBoot: sinceBoot, Boot: strings.TrimSpace(string(boot))}
}

// sinceBoot runs for every entry and every delivery. The call never blocks, so it bypasses Go's scheduler, which would
// wake its monitor thread.
func sinceBoot() time.Duration {
	var t unix.Timespec
	if _, _, errno := unix.RawSyscall(unix.SYS_CLOCK_GETTIME, unix.CLOCK_BOOTTIME, uintptr(unsafe.Pointer(&t)), 0); errno != 0 {
		panic("the kernel has no CLOCK_BOOTTIME: " + errno.Error()) // every kernel since 2.6.39 has it
	}
	return time.Duration(t.Nano())
}
