package target

import (
	"slices"
	"time"
)

// pacer finds the request rate that a destination accepts. Here 429 stands for any response that is [RateLimited].
//
// A 429 starts a measurement. If a large share of the responses are 429s, the rate drops to just below
// the accepted rate. Under a limit on the whole destination this ends the 429s, and the rate stays for
// paceRest. If the 429s continue, they concern only some events, so the rate rises again.
//
// Near a known limit the rate rises in small steps, and a few 429s suffice to lower it. A large step would
// stop an emitter with few keys, because each 429 throttles one of them.
//
// The zero value imposes no limit. The Target's mutex guards it.
type pacer struct {
	rate     float64       // requests per second; 0 = no limit
	rest     time.Duration // set if the last change lowered the rate
	nearTo   float64       // lower rates are near a known limit
	raiseAt  time.Time     // not before; zero until the rest begins
	settled  time.Time     // earlier 429s belong to requests that were sent at the old rate
	pauseTo  time.Time     // no requests before
	measured bool          // the last lower rate was not a guess

	sample sample
	recent secondCounter       // accepted requests
	inRow  int                 // 429s since the last accepted request
	keys   [paceLimited]uint64 // the order keys of the latest 429s
}

// sample counts the responses since a 429. Any burst allowance was used up at that moment, so the accepted
// requests show the sustained limit.
type sample struct {
	since, previous, last time.Time
	accepted, limited     int
	before                float64 // requests accepted in the second before
	// interrupted means that the emitter ran out of requests, for example because all its keys were throttled. The
	// accepted requests then understate the limit.
	interrupted bool
}

// acceptedRate returns the sample's accepted count per second. If the sample ends with a 429, the wait for that response is
// left out, because it would understate the limit of a one-second window.
func (s sample) acceptedRate(endsLimited bool) float64 {
	end := s.last
	if endsLimited {
		end = s.previous
	}
	return float64(s.accepted) / max(sampleMin, end.Sub(s.since)).Seconds()
}

func (s sample) share() float64 { return float64(s.limited) / float64(s.accepted+s.limited) }

const (
	paceLimited = 8    // fewer 429s do not lower the rate
	paceShare   = 0.15 // nor does a smaller share of the responses
	paceMost    = 0.75 // this share lowers the rate even twice in a row
	paceMargin  = 0.99 // of the accepted rate
	paceStep    = 1.3  // large enough to exceed paceShare at once, because a slow approach costs more 429s
	paceUsed    = 0.7  // of the rate; an emitter that sends less has run out of requests
	paceFloor   = 1.0  // requests per second

	// These apply near a known limit.
	nearLimited = 3
	nearShare   = 0.04
	nearStep    = 1.04
	nearMinStep = 2.0 // requests per second
	nearRange   = 1.4 // of the accepted rate

	paceRest      = time.Minute     // after a measurement
	paceFirstRest = 5 * time.Second // after the first one, which throttled keys often make too low
	paceShortRest = 2 * time.Second // after a guess

	sampleResponses = 32
	sampleGap       = 150 * time.Millisecond
	sampleMin       = time.Second
	sampleMax       = 10 * time.Second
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

	// Start the rest period only once a request is accepted, so that it cannot elapse while all keys are throttled.
	if p.raiseAt.IsZero() && !now.Before(p.settled) {
		p.raiseAt = now.Add(p.rest)
	}

	switch {
	case p.sample.limited > 0:
		p.sample.accepted++
		p.judge(now)
	case p.rate > 0 && p.mayRaise(now):
		p.raise(now, p.step())
	}
}

// mayRaise waits longer if the emitter does not use its rate, because most keys are probably still throttled.
func (p *pacer) mayRaise(now time.Time) bool {
	if p.raiseAt.IsZero() || now.Before(p.raiseAt) {
		return false
	}
	return p.recent.perSecond(now) >= paceUsed*p.rate || now.Sub(p.settled) >= sampleMax
}

func (p *pacer) near() bool { return p.rate > 0 && p.rate < p.nearTo }

// step returns the factor of the next raise.
func (p *pacer) step() float64 {
	if !p.near() {
		return paceStep
	}
	return min(max(nearStep, 1+nearMinStep/p.rate), paceStep)
}

// tooMany reports whether the 429s of s indicate a limit on the whole destination.
func (p *pacer) tooMany(s sample) bool {
	if p.near() {
		return s.limited >= nearLimited && s.share() >= nearShare
	}
	return s.limited >= paceLimited && s.share() >= paceShare
}

// limited notes the first 429 of a batch. A key that got a 429 recently does not count, because it
// probably has a limit of its own. It reports whether the destination accepts nothing.
func (p *pacer) limited(now time.Time, key uint64) (total bool) {
	if now.Before(p.settled) || (key != 0 && slices.Contains(p.keys[:], key)) {
		return false
	}

	copy(p.keys[1:], p.keys[:])
	p.keys[0] = key
	p.inRow++
	if p.inRow >= paceLimited {
		switch recent := p.recent.perSecond(now); {
		case recent == 0:
			*p = pacer{}
			return true
		case p.rate == 0 || p.rate > 2*recent:
			p.lower(now, recent, paceShortRest)
			p.recent = secondCounter{}
			p.pauseTo = p.settled
			return false
		}
	}

	if p.sample.limited == 0 {
		p.sample = sample{since: now, last: now, before: p.recent.perSecond(now)}
	}
	p.sample.limited++
	p.judge(now)
	return false
}

// judge changes the rate if the sample is complete.
func (p *pacer) judge(now time.Time) {
	if now.Sub(p.sample.last) > max(sampleGap, 8*p.interval()) {
		p.sample.interrupted = true
	}
	p.sample.previous = p.sample.last
	p.sample.last = now

	s := p.sample
	took := now.Sub(s.since)
	responses := s.accepted + s.limited
	if took < sampleMin || (took < sampleMax && s.limited < paceLimited && responses < sampleResponses) {
		return
	}

	p.sample = sample{}
	s.interrupted = s.interrupted || float64(responses) < paceUsed*p.rate*took.Seconds()
	p.adjust(now, s)
}

// adjust raises or lowers the rate according to a complete sample.
func (p *pacer) adjust(now time.Time, s sample) {
	switch accepted := s.acceptedRate(p.inRow > 0); {
	case !p.tooMany(s) || now.Sub(s.since) > sampleMax:
		if p.mayRaise(now) {
			p.raise(now, p.step())
		}
	case s.interrupted && p.rate > 0: // measure again, from below
		limitedAt := p.rate
		p.lower(now, limitedAt/(paceStep*paceStep), 0)
		p.nearTo = limitedAt
	case s.interrupted:
		p.lower(now, max(accepted, s.before), paceShortRest)
	case s.share() >= paceMost: // only a guess, because this may be a burst of one tenant
		p.lower(now, accepted, paceShortRest)
	case p.rest >= paceFirstRest: // the lower rate did not help, so undo it
		p.nearTo = 0
		p.raise(now, paceStep/(1-s.share()))
	default:
		p.adopt(now, accepted, s.share())
	}
}

// adopt lowers the rate to a measured limit. It pauses for the rate-limited share of a second if the destination's
// allowance is used up, because further requests would only get more keys throttled.
func (p *pacer) adopt(now time.Time, limit, share float64) {
	rest := paceFirstRest
	usedUp := p.near() || p.inRow > 1
	if p.measured {
		rest = paceRest
	}
	p.lower(now, limit, rest)
	p.measured = true
	if usedUp {
		p.pauseTo = now.Add(float64ToDuration(share * float64(time.Second)))
	}
}

func (p *pacer) lower(now time.Time, accepted float64, rest time.Duration) {
	*p = pacer{
		rate:    max(paceFloor, paceMargin*accepted),
		nearTo:  nearRange * accepted,
		rest:    rest,
		settled: now.Add(sampleMin),
		recent:  p.recent,
	}
}

// raise multiplies the rate by factor. It removes the limit altogether once the emitter uses only a small part of it.
func (p *pacer) raise(now time.Time, factor float64) {
	p.raiseAt = now.Add(sampleMin)
	p.rate *= factor
	p.rest = 0
	if p.rate > 4*max(1, p.recent.perSecond(now)) {
		p.rate = 0
		p.measured = false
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
