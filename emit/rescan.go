package emit

import (
	"context"
	"crypto/rand"
	"log/slog"
	"slices"
	"time"

	"penstock/emit/target"
	"penstock/internal/loop"
	"penstock/internal/spec"
)

// A scan stops after scanFailures consecutive failures, or if over half of at least scanSample attempts fail.
const (
	scanFailures = 3
	scanSample   = 10
	scanPage     = 64
)

// Run performs scheduled replays until ctx ends. Each scan tries every letter below max_retries at most once,
// one at a time, at a limited and increasing rate. An unhealthy destination gets a single probe.
//
// A scan stops early if its replays fail. The next scan resumes from there, so failing letters do not starve
// the others. Within a lane, a letter waits until the earlier ones are resolved or have reached max_retries.
func (r *Replayer) Run(ctx context.Context) {
	// Emitters that share an interval do not scan at the same moment.
	loop.Sleep(ctx, target.Spread(r.cfg.Scan, Seed(r.cfg.EmitterRef, 0), 1))
	var after uint64
	for ctx.Err() == nil {
		if r.deps.Lease.Valid() {
			r.releaseStale(ctx) // a claim of an earlier process may have been committed after Prepare
			after = r.scan(ctx, after)
		}
		loop.Sleep(ctx, r.cfg.Scan)
	}
}

// Prepare releases the claims that this node made in this epoch before a restart. Call it before any replay.
// It retries until ctx ends, and reports whether it succeeded.
func (r *Replayer) Prepare(ctx context.Context) bool {
	for ctx.Err() == nil {
		if r.releaseStale(ctx) {
			return true
		}
		loop.Sleep(ctx, time.Second)
	}
	return false
}

func (r *Replayer) releaseStale(ctx context.Context) bool {
	ctx, cancel := context.WithTimeout(ctx, proposeTimeout)
	defer cancel()
	err := r.deps.Letters.ReleaseStale(ctx)
	if err != nil {
		r.log.Warn("cannot release stale replay claims", "error", err)
	}
	return err == nil
}

// scan visits each letter once, starting above after and wrapping around. It returns where to resume.
func (r *Replayer) scan(ctx context.Context, after uint64) uint64 {
	start, wrapped := after, after == 0
	s := scanProgress{rate: min(1, r.cfg.Rate), held: heldLanes{}, began: r.deps.Letters.Stamp()}
	switch r.cfg.Order {
	case spec.OrderTotal: // only the oldest letter may be sent
		start, after, wrapped = 0, 0, true
	case spec.OrderKey: // the letters up to start hold their lanes, so the first round must see them
		after = 0
	}
	defer s.report(r.log)
	for {
		page, err := r.deps.Letters.Replayable(ctx, after, scanPage)
		if err != nil {
			r.log.Warn("dead letters cannot be listed", "error", err)
			return after
		}
		if len(page) == 0 {
			if wrapped || start == 0 {
				return 0
			}
			after, wrapped = 0, true
			clear(s.held)
			continue
		}
		for len(page) > 0 {
			g := r.nextGroup(ctx, &page)
			last := g.letters[len(g.letters)-1].Seq
			if r.exhausted(&g) {
				after = last
				continue
			}
			if wrapped && start > 0 && g.letters[0].Seq > start {
				return 0
			}
			if ctx.Err() != nil || !r.deps.Lease.Valid() {
				return after
			}
			g.lanes = r.lanesOf(ctx, g.letters)
			if !wrapped && last <= start || r.mustWait(ctx, &s, &g) {
				s.held.add(g.lanes)
				after = last
				continue
			}
			healthy := r.deps.Target.Status().Healthy(time.Now())
			if g.permit = r.awaitThrottle(ctx); !g.permit.Granted() {
				return after
			}
			after = last
			if !r.scanGroup(ctx, &s, g, healthy) {
				return after
			}
		}
	}
}

// mustWait reports whether g has to wait for a later scan, and the later letters of its lanes with it.
func (r *Replayer) mustWait(ctx context.Context, s *scanProgress, g *replayGroup) bool {
	// If a letter died during the scan, its predecessor may have died too, at a place that the scan had passed.
	notYet := func(l OpenLetter) bool { return l.Claimed || l.Stamp > s.began }
	if g.skip || s.held.containsAny(g.lanes) || slices.ContainsFunc(g.letters, notYet) {
		return true
	}
	deliveries, _ := r.deps.Letters.Load(ctx, g.letters) // the replay reports an error
	return len(deliveries) > 0 && r.deps.Control.Held(ctx, deliveries) > 0
}

// scanProgress holds the results of one scan so far.
type scanProgress struct {
	tried, failed int
	row           int     // failures in a row
	rate          float64 // replays per second
	held          heldLanes
	began         int64 // a stamp
}

func (s *scanProgress) report(log *slog.Logger) {
	if s.tried > 0 {
		log.Info("scheduled replay ended", "tried", s.tried, "delivered", s.tried-s.failed)
	}
}

// scanGroup replays g and waits until the next replay is due. It reports whether the scan may continue.
func (r *Replayer) scanGroup(ctx context.Context, s *scanProgress, g replayGroup, healthy bool) bool {
	ok, made := r.attemptNow(g)
	if !ok {
		s.held.add(g.lanes)
	}
	if !made { // claimed by another replay, or currently unavailable
		loop.Sleep(ctx, 50*time.Millisecond)
		return true
	}
	s.tried++
	if ok {
		s.row, s.rate = 0, min(2*s.rate, r.cfg.Rate)
	} else {
		s.failed++
		s.row, s.rate = s.row+1, min(1, r.cfg.Rate)
	}
	if s.row >= scanFailures || (s.row > 0 && !healthy) || (s.tried >= scanSample && 2*s.failed > s.tried) {
		r.log.Warn("scheduled replay stopped: too many failures", "tried", s.tried, "failed", s.failed)
		return false
	}
	loop.Sleep(ctx, time.Duration(float64(time.Second)/s.rate))
	return true
}

// awaitThrottle waits up to one scan interval for the throttle to admit a replay. It does not wait for an open
// breaker.
func (r *Replayer) awaitThrottle(ctx context.Context) target.Permit {
	for end := time.Now().Add(r.cfg.Scan); ctx.Err() == nil; {
		permit, again := r.deps.Target.Admit(time.Now(), target.Request{Kind: target.Scheduled})
		if permit.Granted() || again.IsZero() || again.After(end) || r.deps.Target.Status().Open {
			return permit
		}
		loop.Sleep(ctx, time.Until(again))
	}
	return target.Permit{}
}

// blamesLetter reports whether a failed scheduled replay counts towards max_retries. It does if the
// destination rejected the letter, or is accepting other events. An outage or a rate limit costs nothing.
func (r *Replayer) blamesLetter(res Result) bool {
	works := r.deps.Target.Status().WorkedSince(time.Now().Add(-r.cfg.Scan))
	return target.Rejected(res.Class) || works && !target.RateLimited(res.Status, res.RetryAfter)
}

// attemptNow replays a group admitted by the throttle, unless the Replayer is closed or a manual replay is
// using one of its lanes. Close waits for it.
func (r *Replayer) attemptNow(g replayGroup) (ok, made bool) {
	r.mu.Lock()
	var turn *replayTurn
	if !r.mu.closed {
		turn = r.order.take(g.lanes, false)
	}
	if turn == nil {
		r.mu.Unlock()
		g.permit.End(time.Now(), target.Sent{})
		return false, false
	}
	r.groups.Add(1)
	r.mu.Unlock()
	defer r.groups.Done()
	defer r.order.end(turn)
	g.answer = turn.watch(g.answer)
	return r.attempt(g)
}

// nextGroup removes the next group from the page.
func (r *Replayer) nextGroup(ctx context.Context, page *[]OpenLetter) replayGroup {
	first := (*page)[0]
	g := replayGroup{claim: Claim{Scheduled: true}, letters: (*page)[:1:1], answer: func(ReplayStatus) {}}
	_, _ = rand.Read(g.claim.ID[:])
	*page = (*page)[1:]
	all, err := r.together(ctx, first)
	if g.skip = err != nil; len(all) > 1 {
		g.letters = all
		last := all[len(all)-1].Seq
		for len(*page) > 0 && (*page)[0].Seq <= last {
			*page = (*page)[1:]
		}
	}
	return g
}

// exhausted reports whether any letter of g has reached max_retries, which rules out the whole group.
func (r *Replayer) exhausted(g *replayGroup) bool {
	return slices.ContainsFunc(g.letters, func(l OpenLetter) bool { return r.cfg.Emitter.DeadLetter.Exhausted(l.Redeliveries) })
}
