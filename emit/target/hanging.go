package target

// Hanging says how likely the next attempt is to hold its memory for a long time, and then fail.
type Hanging uint8

// The values of Hanging.
const (
	// HangsRarely is the state of a healthy destination, and of one that fails quickly.
	HangsRarely Hanging = iota
	// HangsSometimes means that the latest attempt has timed out, or that several recent ones have failed slowly.
	HangsSometimes
	// HangsAlways means that several attempts in a row have failed slowly.
	HangsAlways
)

// responsesPerHang is the number of responses that make up for one slow failure.
const responsesPerHang = 16

// slowFailures derives Hanging from the attempts.
type slowFailures struct {
	unanswered bool // the latest attempt got no response at all
	inRow      int
	owed       int // the responses that would make up for the recent ones
}

func (s *slowFailures) add(unanswered bool) {
	s.unanswered = unanswered
	s.inRow++
	s.owed = min(s.owed+responsesPerHang, fewestTimeouts*responsesPerHang)
}

func (s *slowFailures) responded() {
	s.unanswered = false
	s.inRow = 0
	s.owed = max(0, s.owed-1)
}

// Hanging returns how the destination has behaved lately.
func (t *Target) Hanging() Hanging {
	t.mu.Lock()
	defer t.mu.Unlock()

	switch s := t.throttle.slowFailures; {
	case s.inRow >= fewestTimeouts:
		return HangsAlways
	case s.unanswered || s.owed > responsesPerHang:
		return HangsSometimes
	}
	return HangsRarely
}
