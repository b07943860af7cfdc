package storage

import (
	"os"
	"runtime/debug"
	"runtime/metrics"

	"penstock/emit/budget"
	"penstock/node/config"
	"penstock/wal"
)

// MemoryLimits are the limits that follow from a node's memory, in bytes. They cover only what the node can drop and read
// again, so nodes of different sizes still accept the same requests and hold the same state.
type MemoryLimits struct {
	Delivery     int64 // limits.delivery_memory or its default
	ReadCache    int64 // for decoded entries, which tail and the emitters share
	walCache     int64 // for the newest entries, as the log stores them
	heapHeadroom int64 // for garbage that has not been collected yet
}

const (
	// A node with ampleMemory or more gets the full limits. It is below 4 GiB because the kernel keeps some of such a machine.
	ampleMemory = 3584 << 20
	// The limits stop shrinking at scantMemory, which is about what a node needs without any backlog.
	scantMemory = 112 << 20

	fullReadCache    = 64 << 20
	fullHeapHeadroom = 256 << 20

	// The read cache shrinks later than the rest, because an emitter that misses it decodes a whole request for each event.
	readCacheDivisor = 16
)

// memoryLimits returns the limits for a node with the given memory, which is 0 if unknown. Below ampleMemory, most shrink
// in proportion. See docs/internals/design/retention.md#bounded-memory.
func memoryLimits(c config.Config, memory int64) MemoryLimits {
	if memory == 0 {
		memory = ampleMemory
	}
	memory = min(max(memory, scantMemory), ampleMemory)
	scale := func(full int64) int64 { return full * memory / ampleMemory }

	limits := MemoryLimits{
		Delivery:     scale(budget.DefaultBytes),
		ReadCache:    min(memory/readCacheDivisor, fullReadCache),
		walCache:     scale(wal.DefaultCacheBytes),
		heapHeadroom: scale(fullHeapHeadroom),
	}
	if c.Limits.DeliveryMemory > 0 {
		limits.Delivery = int64(c.Limits.DeliveryMemory)
	}
	return limits
}

// Ten million producer ids take half a gigabyte of pointer-free arrays. Collecting them is nearly free, but
// letting the heap double first wastes as much memory again. So heap growth is limited in bytes, within these percentages.
const (
	loadPercent  = 25 // while the state is loaded
	minPercent   = 20
	usualPercent = 100
)

// mayTuneGC reports whether the operator has left garbage collection unconfigured.
func mayTuneGC() bool { return os.Getenv("GOGC") == "" && os.Getenv("GOMEMLIMIT") == "" }

// tuneGC adapts the GC percentage to the live heap. It is called periodically.
func (s *Storage) tuneGC() {
	if !mayTuneGC() {
		return
	}

	samples := []metrics.Sample{{Name: "/gc/heap/live:bytes"}, {Name: "/gc/gogc:percent"}}
	metrics.Read(samples)
	live, current := int64(samples[0].Value.Uint64()), int(samples[1].Value.Uint64())

	// Setting the percentage stops the world, even if it stays the same.
	if wanted := gcPercent(live, s.Memory.heapHeadroom); wanted != current {
		debug.SetGCPercent(wanted)
	}
}

func gcPercent(live, headroom int64) int {
	if live == 0 {
		return usualPercent
	}
	return int(min(max(headroom*100/live, minPercent), usualPercent))
}
