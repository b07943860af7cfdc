package target

// Hanging says how likely the next attempt is to hold its memory for a long time, and then fail.
type Hanging uint8

// The values of Hanging.
const (
	// HangsRarely is the state of a healthy destination, and of one that fails quickly.
	HangsRarely Hanging = iota
	// HangsSometimes means that the latest attempt has failed slowly, or that several recent ones have.
	HangsSometimes
	// HangsAlways means that several attempts in a row have failed slowly.
	HangsAlways
)

// responsesPerHang is the number of responses that make up for one slow failure.
const responsesPerHang = 16

// slowFailures derives Hanging from the attempts.
type slowFailures struct {
	inRow int
	owed  int // the responses that would make up for the recent ones
}

func (s *slowFailures) add() {
	s.inRow++
	s.owed = min(s.owed+responsesPerHang, fewestTimeouts*responsesPerHang)
}

func (s *slowFailures) responded() {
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
	case s.inRow > 0 || s.owed > responsesPerHang:
		return HangsSometimes
	}
	return HangsRarely
}
