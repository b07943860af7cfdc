package emit

import (
	"slices"
	"time"
)

// pacer finds the request rate that a destination accepts. A refusal is a 429 or an answer with Retry-After.
//
// A refusal starts a measurement. If a large share of the answers are refusals, the rate drops to just below
// the accepted rate. Under a limit on the whole destination that ends the refusals, and the rate stays for
// paceRest. Refusals that continue concern some events only, so the rate rises again.
//
// The zero value imposes no limit. The Throttle's mutex guards it.
type pacer struct {
	rate    float64       // requests per second; 0 = no limit
	rest    time.Duration // set if the last change lowered the rate
	raiseAt time.Time     // not before
	settled time.Time     // earlier refusals answer requests that were sent at the old rate

	sample sample
	recent secondCounter        // accepted requests
	inRow  int                  // refusals since the last accepted request
	keys   [paceRefusals]uint64 // the order keys of the latest refusals
}

// sample counts the answers since a refusal. Any burst allowance was used up at that moment, so the accepted
// requests show the sustained limit.
type sample struct {
	since, last       time.Time
	accepted, refused int
	// interrupted means that the emitter ran out of requests, for example because all its keys were held. The
	// accepted requests then understate the limit.
	interrupted bool
}

const (
	paceRefusals = 8    // fewer refusals never lower the rate
	paceShare    = 0.15 // nor does a smaller share of the answers
	paceMost     = 0.75 // this share lowers the rate even twice in a row
	paceMargin   = 0.98 // of the accepted rate
	paceStep     = 1.3  // large enough to exceed paceShare at once, because a slow approach costs more refusals
	paceFloor    = 1.0  // requests per second

	paceRest      = time.Minute     // after a measurement
	paceShortRest = 2 * time.Second // after a guess

	sampleAnswers = 32
	sampleGap     = 150 * time.Millisecond
	sampleMin     = time.Second
	sampleMax     = 10 * time.Second
)

// interval returns the time between two requests.
func (p *pacer) interval() time.Duration {
	if p.rate == 0 {
		return 0
	}
	return float64ToDuration(float64(time.Second) / p.rate)
}

// accepted notes a request that passed the destination's limit.
func (p *pacer) accepted(now time.Time) {
	p.inRow = 0
	p.recent.add(now)
	switch {
	case p.sample.refused > 0:
		p.sample.accepted++
		p.judge(now)
	case p.rate > 0 && !now.Before(p.raiseAt):
		p.raise(now, paceStep)
	}
}

// overload is the pacer's conclusion from a refusal.
type overload int

const (
	overloadNone   overload = iota
	overloadSudden          // the rate was far too high, so the destination needs a moment without requests
	overloadTotal           // the destination accepts nothing
)

// refused notes the first refusal of a compaction. A key that was refused recently does not count, because it
// probably has a limit of its own.
func (p *pacer) refused(now time.Time, key uint64) overload {
	if now.Before(p.settled) || key != 0 && slices.Contains(p.keys[:], key) {
		return overloadNone
	}
	copy(p.keys[1:], p.keys[:])
	p.keys[0] = key
	if p.inRow++; p.inRow >= paceRefusals {
		switch recent := p.recent.perSecond(now); {
		case recent == 0:
			*p = pacer{}
			return overloadTotal
		case p.rate == 0 || p.rate > 2*recent:
			p.lower(now, recent, paceShortRest)
			p.recent = secondCounter{}
			return overloadSudden
		}
	}
	if p.sample.refused == 0 {
		p.sample.since, p.sample.last = now, now
	}
	p.sample.refused++
	p.judge(now)
	return overloadNone
}

// judge changes the rate if the sample is complete.
func (p *pacer) judge(now time.Time) {
	if now.Sub(p.sample.last) > max(sampleGap, 8*p.interval()) {
		p.sample.interrupted = true
	}
	p.sample.last = now
	s := p.sample
	took, answers := now.Sub(s.since), s.accepted+s.refused
	if took < sampleMin || took < sampleMax && s.refused < paceRefusals && answers < sampleAnswers {
		return
	}
	p.sample = sample{}
	switch share := float64(s.refused) / float64(answers); {
	case s.refused < paceRefusals || share < paceShare || took > sampleMax:
		p.raise(now, paceStep)
	case s.interrupted && p.rate > 0: // measure again, closer to the limit
		p.rate, p.rest = max(paceFloor, p.rate/(paceStep*paceStep)), 0
		p.raiseAt, p.inRow = now.Add(sampleMax/2), 0
	case s.interrupted, share >= paceMost: // only a guess: the latter may be a burst of one tenant
		p.lower(now, float64(s.accepted)/took.Seconds(), paceShortRest)
	case p.rest > 0: // the lower rate did not help, so undo it
		p.raise(now, paceStep/(1-share))
	default:
		p.lower(now, float64(s.accepted)/took.Seconds(), paceRest)
	}
}

func (p *pacer) lower(now time.Time, accepted float64, rest time.Duration) {
	p.rate, p.rest = max(paceFloor, paceMargin*accepted), rest
	p.raiseAt, p.settled = now.Add(rest), now.Add(sampleMin)
	p.sample, p.inRow = sample{}, 0
}

// raise lifts the limit altogether once the emitter uses only a small part of it.
func (p *pacer) raise(now time.Time, factor float64) {
	p.raiseAt = now.Add(sampleMin)
	if p.rest == paceRest { // a burst allowance hides the first step for some seconds
		p.raiseAt = now.Add(sampleMax / 2)
	}
	p.rate, p.rest = p.rate*factor, 0
	if p.rate > 4*max(1, p.recent.perSecond(now)) {
		p.rate = 0
	}
}

// secondCounter counts in the current and the previous second.
type secondCounter struct {
	since             time.Time
	current, previous int
}

func (c *secondCounter) add(now time.Time) {
	c.advance(now)
	c.current++
}

// perSecond returns the higher of the two counts.
func (c *secondCounter) perSecond(now time.Time) float64 {
	c.advance(now)
	return float64(max(c.current, c.previous))
}

func (c *secondCounter) advance(now time.Time) {
	switch age := now.Sub(c.since); {
	case age >= 2*time.Second:
		*c = secondCounter{since: now}
	case age >= time.Second:
		*c = secondCounter{since: c.since.Add(time.Second), previous: c.current}
	}
}
