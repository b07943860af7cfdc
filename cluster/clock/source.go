package clock

import "time"

// Source provides the machine's clocks. The zero value is not usable; see System.
type Source struct {
	// Wall is the wall clock. It may be wrong, and may be stepped at any time.
	Wall func() time.Time
	// SinceBoot is the time since the machine started, its sleep included. No step of the wall clock moves it.
	SinceBoot func() time.Duration
	// Boot identifies the machine's current boot. Two processes can compare SinceBoot if their Boot is
	// equal. If it is empty, SinceBoot is valid only within one process.
	Boot string
}
