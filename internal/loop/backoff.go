package loop

import "time"

// Backoff returns the pause after the given number of consecutive failures of an internal operation. It starts at first and
// doubles up to limit.
func Backoff(first, limit time.Duration, failures int) time.Duration {
	pause := first
	for i := 1; i < failures && pause < limit; i++ {
		pause *= 2
	}
	return min(pause, limit)
}
