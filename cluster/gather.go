package cluster

import (
	"runtime"
	"time"
)

const (
	// minGathered is the fewest callers for whom a larger entry is worth looking for.
	minGathered = 8
	// maxGatherTime is how long after their results callers are still expected.
	maxGatherTime = 5 * time.Millisecond
	// idleYield is more than a yield takes if nothing else is ready to run.
	idleYield = 20 * time.Microsecond
)

// gathering makes entries larger while the leader's processor is the bottleneck.
//
// Callers that send one request after another come back soon after their results. An entry that leaves at once misses them, so
// they split into two groups that each pay for a commit. Waiting for them with a timer would also delay callers who arrive
// independently, on a node with time to spare. So an entry only lets other goroutines run first, and leaves once there are none.
//
// The zero value gathers nothing.
type gathering struct {
	expected int
	until    time.Time
}

// gatheringOf begins the next entry. callers counts those who have just got their results, and those who are queued already.
func gatheringOf(callers int) gathering {
	if callers < minGathered {
		return gathering{}
	}

	// Leave out the slowest quarter, whom all others would wait for.
	return gathering{expected: callers - callers/4, until: time.Now().Add(maxGatherTime)}
}

func (g gathering) expectsMore(queued int) bool {
	return queued < g.expected && time.Now().Before(g.until)
}

// yield lets other goroutines run, and reports whether any did. In virtual time it always reports false.
//
// It doesn't yield to other processes, because a busy neighbour would then take the node's share of the processor.
func yield() (busy bool) {
	began := time.Now()
	runtime.Gosched()
	return time.Since(began) >= idleYield
}
