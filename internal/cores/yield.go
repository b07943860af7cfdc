package cores

import (
	"runtime"
	"time"
)

// yieldEvery is how long a flooding owner computes without offering its core to others.
//
// A commit wakes a dozen threads, one after the other. The kernel may queue each of them behind a busy thread until
// its next tick, which is several milliseconds away. Rests make this rarer, but not shorter.
const yieldEvery = 100 * time.Microsecond

// yieldCore lets waiting goroutines and threads run first. Tests replace it.
var yieldCore = func() {
	runtime.Gosched()
	yieldThread()
}

// yield offers the core to others if the owner floods. Their time does not count as the request's. The request keeps its
// slot meanwhile, so it stops yielding once it has given away a whole turn.
func (w *work) yield() {
	if !w.held.Load() || !w.floods || w.yielded >= turn || time.Since(w.resumed) < yieldEvery {
		return
	}
	began := time.Now()
	yieldCore()
	w.resumed = time.Now()
	away := w.resumed.Sub(began)
	w.since, w.yielded = w.since.Add(away), w.yielded+away
}
