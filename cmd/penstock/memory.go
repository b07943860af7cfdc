package main

import (
	"math"

	"github.com/KimMachineGun/automemlimit/memlimit"
)

// availableMemory returns the bytes that this process may use, or 0 if that is unknown. It asks both the control group and
// the machine, because a container's limit can exceed the machine's memory.
func availableMemory() int64 { return lowestLimit(memlimit.FromCgroup, memlimit.FromSystem) }

// lowestLimit returns the lowest limit that the providers know, or 0. A provider fails if it has no limit, which is normal.
func lowestLimit(providers ...memlimit.Provider) int64 {
	var lowest uint64
	for _, provider := range providers {
		limit, err := provider()
		if err == nil && (lowest == 0 || limit < lowest) {
			lowest = limit
		}
	}
	return int64(min(lowest, math.MaxInt64))
}
