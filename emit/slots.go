package emit

// slots counts the batches of a Run that are being loaded or sent. The loop goroutine owns it.
type slots struct {
	size    int // the emitter's concurrency
	used    int
	retries int // of used
}

func (s *slots) anyFree() bool { return s.used < s.size }

// take gives the batch a slot, for the purpose that the phase names.
func (s *slots) take(batch *trackedBatch, phase batchPhase) {
	s.used++
	if phase == phaseRetrying {
		s.retries++
	}
	batch.phase = phase
}

// release frees the slot of the batch.
func (s *slots) release(batch *trackedBatch) {
	s.used--
	if batch.phase == phaseRetrying {
		s.retries--
	}
	if batch.phase != phaseGivingUp {
		batch.phase = phaseWaiting
	}
}
