package storage

import (
	"os"
	"runtime/debug"
	"runtime/metrics"
)

// Ten million producer ids take half a gigabyte of pointer-free arrays. Collecting them is nearly free, but
// letting the heap double first wastes as much memory again. So heap growth is limited in bytes.
const (
	heapHeadroom  = 256 << 20
	loadPercent   = 25 // while the state is loaded
	minPercent    = 20
	usualPercent  = 100
	liveHeapBytes = "/gc/heap/live:bytes"
)

// mayTuneGC reports whether the operator has left garbage collection unconfigured.
func mayTuneGC() bool { return os.Getenv("GOGC") == "" && os.Getenv("GOMEMLIMIT") == "" }

// tuneGC adapts the GC percentage to the live heap. It is called periodically.
func tuneGC() {
	if !mayTuneGC() {
		return
	}
	sample := []metrics.Sample{{Name: liveHeapBytes}}
	metrics.Read(sample)
	debug.SetGCPercent(gcPercent(sample[0].Value.Uint64()))
}

func gcPercent(live uint64) int {
	if live == 0 {
		return usualPercent
	}
	return int(min(max(heapHeadroom*100/live, minPercent), usualPercent))
}
