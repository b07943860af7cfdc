package loop

import (
	"runtime"
	"time"
)

const (
	// minGathered is the fewest callers for whom a larger batch is worth looking for.
	minGathered = 8
	// maxGatherTime is how long after their responses callers are still expected.
	maxGatherTime = 5 * time.Millisecond
	// idleYield is more than a yield takes if nothing else is ready to run.
	idleYield = 20 * time.Microsecond
)

// Gathering makes batches larger while the processor is the bottleneck.
//
// Callers that send one request after another come back soon after their responses. A batch that leaves at once misses them,
// so they split into two groups that each pay for a commit. Waiting for them with a timer would also delay callers who arrive
// independently, on a machine with time to spare. So a batch only lets other work run first, and leaves as soon as there is none.
//
// The zero value gathers nothing. It is not safe for concurrent use.
type Gathering struct {
	expected int
	until    time.Time
}

// Expect begins the next batch. callers counts those who have just got their responses, and those who are waiting already.
func (g *Gathering) Expect(callers int) {
	*g = Gathering{}
	if callers >= minGathered {
		// Leave out the slowest quarter, whom all others would wait for.
		g.expected = callers - callers/4
		g.until = time.Now().Add(maxGatherTime)
	}
}

// Short reports whether a batch with this many callers should call Yield before it leaves.
func (g *Gathering) Short(callers int) bool {
	return callers < g.expected && time.Now().Before(g.until)
}

// Yield lets other goroutines run, and reports whether any did. In virtual time it always reports false.
//
// It doesn't yield to other processes, because a busy neighbour would then take the node's share of the processor.
func Yield() (busy bool) {
	began := time.Now()
	runtime.Gosched()
	return time.Since(began) >= idleYield
}
