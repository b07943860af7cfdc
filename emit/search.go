package emit

import (
	"math"
	"sort"
)

// origin says how a first attempt was chosen from its queue.
type origin uint8

const (
	oldest origin = iota
	sample
	neighbour // of a sample that succeeded
)

// search looks for events that succeed in a queue of first attempts whose head fails.
//
// Every other sample is the newest event. The others spread evenly over the queue, because failing events may lie at
// both ends. From a sample that succeeds, the search goes on in both directions until it meets failures.
type search struct {
	samples  int
	found    uint64 // the first sequence number of the latest sample that succeeded
	up, down bool   // no neighbour on that side has failed
}

// next returns the index of the batch to try. The queue is roughly in log order, and must not be empty.
func (s *search) next(queue []*trackedBatch) (int, origin) {
	switch above := sort.Search(len(queue), func(i int) bool { return queue[i].first > s.found }); {
	case s.up && above < len(queue):
		return above, neighbour
	case s.down && above > 0:
		return above - 1, neighbour
	case s.samples%2 == 0:
		return len(queue) - 1, sample
	}

	// Multiples of the golden ratio place each sample in one of the largest remaining gaps.
	_, place := math.Modf(float64(s.samples/2+1) * math.Phi)
	return int(place * float64(len(queue))), sample
}

// learn updates the search with the result of an attempt at a sample or a neighbour.
func (s *search) learn(batch *trackedBatch, failed bool) {
	switch {
	case batch.pushed.origin == sample && !failed:
		s.found = batch.first
		s.up = true
		s.down = true
	case batch.pushed.origin == sample || !failed:
		// A failed sample or a successful neighbour changes nothing.
	case batch.first > s.found:
		s.up = false
	default:
		s.down = false
	}
}
