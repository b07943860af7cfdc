package emit

// slots counts the batches of a Run that are being loaded or sent. The loop goroutine owns it.
type slots struct {
	size    int // the emitter's concurrency
	used    int
	retries int // of used
}

func (s *slots) anyFree() bool { return s.used < s.size }

// take gives bs a slot, for the purpose that the phase names.
func (s *slots) take(bs *trackedBatch, phase batchPhase) {
	s.used++
	if phase == phaseRetrying {
		s.retries++
	}
	bs.phase = phase
}

// release frees the slot of bs.
func (s *slots) release(bs *trackedBatch) {
	s.used--
	if bs.phase == phaseRetrying {
		s.retries--
	}
	if bs.phase != phaseGivingUp {
		bs.phase = phaseWaiting
	}
}
