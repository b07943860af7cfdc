package emit

// slots counts the batches of a Run that are being loaded or sent. The loop goroutine owns it.
type slots struct {
	size    int // the emitter's concurrency
	used    int
	retries int // of used
}

func (s *slots) anyFree() bool { return s.used < s.size }
