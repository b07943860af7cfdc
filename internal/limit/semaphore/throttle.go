package semaphore

import "time"

// MaxPause is the furthest that Throttle moves the end of a pause into the future. A caller may derive a pause from
// the time of some work, and that is far too long if the process was stopped meanwhile.
const MaxPause = time.Second

// Throttle denies owner new slots for pause, which is added to what remains of its last pause. During the probation period
// that follows, owner may hold only one slot.
func (f *Fair) Throttle(owner string, pause, probation time.Duration) {
	f.mu.Lock()
	defer f.mu.Unlock()

	pause = min(pause+max(0, time.Until(f.mu.pauseEnds[owner])), MaxPause)
	f.mu.pauseEnds[owner] = time.Now().Add(pause)

	wake := func() {
		f.mu.Lock()
		defer f.mu.Unlock()
		if time.Since(f.mu.pauseEnds[owner]) >= probation {
			delete(f.mu.pauseEnds, owner)
		}
		f.serveLocked()
	}
	time.AfterFunc(pause, wake)
	time.AfterFunc(pause+probation, wake)
}

// Throttled reports whether owner is in a pause or on probation.
func (f *Fair) Throttled(owner string) bool {
	f.mu.Lock()
	defer f.mu.Unlock()
	_, throttled := f.mu.pauseEnds[owner]
	return throttled
}

func (f *Fair) mayAcquireLocked(owner string) bool {
	if end, throttled := f.mu.pauseEnds[owner]; throttled {
		return f.mu.held[owner] == 0 && !time.Now().Before(end)
	}
	return f.mu.held[owner] < f.perOwner
}
