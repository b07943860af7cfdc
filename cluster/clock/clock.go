package clock

import (
	"sync"
	"time"
)

const (
	maxSlew  = 0.004 // the largest fraction by which a leader's clock runs fast or slow
	maxDrift = 0.005 // the largest drift between a copy and the leader's clock: maxSlew plus two oscillators that are off by 0.05 % each

	// slewTime is how long a small deviation from the wall clocks takes to shrink to a third.
	slewTime = 100 * time.Second
)

// Clock is one node's clock of the cluster's time: the true one while the node leads, a copy of the
// leader's otherwise. Instants are Unix nanoseconds. All methods are safe from any goroutine.
type Clock struct {
	src Source

	mu    sync.Mutex
	at    int64         // the cluster's time at ref
	ref   time.Duration // the time since boot when the clock was last set
	rate  float64       // the speed of the cluster's time relative to the time since boot
	off   time.Duration // the error bound of at
	basis Basis
	told  bool  // the node has heard from a leader or has led, so Now is valid
	last  int64 // the highest instant that Now has returned since it last went back
	saved Saved
}

// New returns a clock that continues from a saved reading. The zero Saved means that there is none.
func New(src Source, s Saved) *Clock {
	c := &Clock{src: src, rate: 1, saved: s}
	c.restore(s)
	return c
}

// Now returns the cluster's time. It is the same or later at each call, unless another node's reading has shown
// that it was more than 5 s ahead. ok is false until the node has heard a leader's time or leads itself.
func (c *Clock) Now() (now int64, ok bool) {
	c.mu.Lock()
	defer c.mu.Unlock()

	if !c.told {
		return 0, false
	}
	c.last = max(c.last, c.timeLocked())
	return c.last, true
}

func (c *Clock) timeLocked() int64 {
	return c.at + int64(float64(c.src.SinceBoot()-c.ref)*c.rate)
}

func (c *Clock) setLocked(at int64, off time.Duration) {
	c.at = at
	c.ref = c.src.SinceBoot()
	c.off = off
	c.rate = 1
}

// undoJumpLocked lets Now go back to at if it has run far ahead of that reading, whose error bound is off. That happens
// when a machine overestimates its sleep. After a smaller error, Now only stands still until the time has caught up.
func (c *Clock) undoJumpLocked(at int64, off time.Duration) {
	if time.Duration(c.last-at) > off+tolerance {
		c.last = at
	}
}

// Lead starts a leader's clock at now, the result of Decide. If Now has returned a slightly later instant, the clock
// starts there instead.
func (c *Clock) Lead(now int64) {
	c.mu.Lock()
	defer c.mu.Unlock()

	c.undoJumpLocked(now, 0)
	c.setLocked(max(now, c.last), 0)
	c.basis = Measured
	c.told = true
}

// Steer slews a leader's clock towards the voters' wall clocks, given as stamps, if a majority of them agree.
func (c *Clock) Steer(walls []int64, voters int) {
	median, near := Median(walls)
	c.mu.Lock()
	defer c.mu.Unlock()

	now := c.timeLocked()
	c.setLocked(now, 0)
	if near > voters/2 {
		c.rate = 1 + max(-maxSlew, min(maxSlew, float64(median-now)/float64(slewTime)))
	}
}

// Follow adopts the leader's time from a response that took roundTrip. It ignores a slow response that is less
// precise than the current copy, unless the two contradict each other. roundTrip must be measured by the time since
// boot, or a response that has waited out the machine's sleep would pass for a fresh one.
func (c *Clock) Follow(leader int64, roundTrip time.Duration) {
	c.mu.Lock()
	defer c.mu.Unlock()

	off := roundTrip / 2
	at := leader + int64(off)
	own := c.readingLocked()
	lessPrecise := off > own.Off
	consistent := time.Duration(at-own.Time).Abs() <= off+own.Off
	if c.told && lessPrecise && consistent {
		return
	}

	c.undoJumpLocked(at, off)
	c.setLocked(at, off)
	c.basis = Measured
	c.told = true
}

// Saved is a reading that outlives the process.
type Saved struct {
	Time      int64         `json:"time"`       // the cluster's, Unix nanoseconds
	Boot      string        `json:"boot"`       // the machine's start
	SinceBoot time.Duration `json:"since_boot"` // at Time
	Wall      int64         `json:"wall"`       // this node's wall clock at Time, Unix nanoseconds
}

const (
	saveInterval = time.Minute
	// saveSlack is how far the clock or the wall clock may drift from the saved reading before another save
	// is due.
	saveSlack = 25 * time.Millisecond
)

// restore continues from the time saved by an earlier process.
func (c *Clock) restore(s Saved) {
	if s.Time == 0 {
		return
	}

	// If the machine has not rebooted, the time since boot measures the outage.
	if s.Boot != "" && s.Boot == c.src.Boot && s.SinceBoot <= c.src.SinceBoot() {
		c.at = s.Time
		c.ref = s.SinceBoot
		c.off = saveSlack
		c.basis = Measured
		return
	}

	// Otherwise only the wall clock can measure it.
	if off := c.src.Wall().UnixNano() - s.Wall; off >= 0 {
		c.at = s.Time + off
		c.ref = c.src.SinceBoot()
		c.basis = ByWall
		return
	}

	// A wall clock that went backwards says nothing about the length of the outage.
	c.basis = Unknown
}

// ToSave returns the reading to save. due is false while the last saved reading still yields the same time.
func (c *Clock) ToSave() (s Saved, due bool) {
	c.mu.Lock()
	defer c.mu.Unlock()

	if !c.told {
		return Saved{}, false
	}

	s = Saved{Time: c.timeLocked(), Boot: c.src.Boot, SinceBoot: c.src.SinceBoot(), Wall: c.src.Wall().UnixNano()}
	passed := s.SinceBoot - c.saved.SinceBoot
	strayed := func(now, then int64) bool { return (time.Duration(now-then) - passed).Abs() > saveSlack }
	due = s.Boot != c.saved.Boot || passed >= saveInterval || strayed(s.Time, c.saved.Time) || strayed(s.Wall, c.saved.Wall)
	return s, due
}

// DidSave notes that s is durable.
func (c *Clock) DidSave(s Saved) {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.saved = s
}
