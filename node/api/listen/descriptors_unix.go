//go:build unix

package listen

import (
	"math"
	"syscall"
)

// raiseDescriptors tries to raise the open-file limit to the hard limit. It returns the result, or 0.
func raiseDescriptors() int {
	var limit syscall.Rlimit
	if syscall.Getrlimit(syscall.RLIMIT_NOFILE, &limit) != nil {
		return 0
	}

	raised := syscall.Rlimit{Cur: limit.Max, Max: limit.Max}
	if limit.Cur < limit.Max && syscall.Setrlimit(syscall.RLIMIT_NOFILE, &raised) == nil {
		limit = raised
	}
	return int(min(uint64(limit.Cur), math.MaxInt32))
}
