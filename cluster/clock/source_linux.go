package clock

import (
	"os"
	"strings"
	"time"

	"golang.org/x/sys/unix"
)

// System returns the machine's clocks. Boot is empty if the boot id is unreadable.
func System() Source {
	boot, err := os.ReadFile("/proc/sys/kernel/random/boot_id")
	if err != nil {
		boot = nil // hidden from the process: an outage is then measured by wall clocks
	}
	return Source{Wall: time.Now, SinceBoot: sinceBoot, Boot: strings.TrimSpace(string(boot))}
}

func sinceBoot() time.Duration {
	var t unix.Timespec
	if err := unix.ClockGettime(unix.CLOCK_BOOTTIME, &t); err != nil {
		panic("the kernel has no CLOCK_BOOTTIME: " + err.Error()) // every kernel since 2.6.39 has it
	}
	return time.Duration(t.Nano())
}
