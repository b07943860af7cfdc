package cores

import (
	"runtime"
	"time"
)

// yieldInterval is how long a flooding owner computes without offering its core to others.
//
// A commit wakes a dozen threads, one after the other. The kernel may queue each of them behind a busy thread until its
// next tick, which is several milliseconds away. Pausing the owner makes these delays rarer, but not shorter.
const yieldInterval = 100 * time.Microsecond

// yieldCore lets waiting goroutines and threads run first. Tests replace it.
var yieldCore = func() {
	runtime.Gosched()
	yieldThread()
}

// yield offers the core to others if the owner is flooding. The time that they use is not charged to the request.
// Because the request keeps its slot meanwhile, it stops yielding once it has given away a whole turn.
func (w *work) yield() {
	if !w.held.Load() || !w.flooding || w.yielded >= turn || time.Since(w.resumed) < yieldInterval {
		return
	}

	began := time.Now()
	yieldCore()
	w.resumed = time.Now()
	away := w.resumed.Sub(began)
	w.since = w.since.Add(away)
	w.yielded += away
}
