package replay

import (
	"context"
	"crypto/rand"
	"errors"
	"log/slog"
	"slices"
	"time"

	"penstock/emit"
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

// Run performs scheduled replays until ctx ends. Each scan tries every replayable letter at most once,
// one at a time, at a limited and increasing rate. An unhealthy destination gets a single probe.
//
// A scan stops early if its replays fail. The next scan resumes from there, so failing letters do not starve
// the others. Within a lane, a letter waits until the earlier ones are resolved or get no more scheduled replays.
func (r *Replayer) Run(ctx context.Context) {
	interval := r.cfg.Scan

	// Stagger the first scan, so that emitters with the same interval don't all scan at once.
	offset := target.Spread(interval, emit.Seed(r.cfg.EmitterRef, 0), 1)
	nextScan := time.Now().Add(offset)

	var cursor uint64
	for {
		// Block until there are dead letters, so that an idle emitter needs no timer.
		r.deps.Letters.Await(ctx)

		// If we slept through some scans, skip ahead by whole intervals to stay staggered.
		if overdue := time.Since(nextScan); overdue > 0 {
			nextScan = nextScan.Add(overdue.Truncate(interval) + interval)
		}
		if !loop.Sleep(ctx, time.Until(nextScan)) {
			return
		}

		if r.deps.Lease.Valid() {
			// A claim from before a restart may have been committed after Prepare ran.
			r.releaseStale(ctx)
			cursor = r.scan(ctx, cursor)
		}

		nextScan = time.Now().Add(interval)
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

// releaseStale releases the claims that have no running replay, and reports whether it succeeded.
func (r *Replayer) releaseStale(ctx context.Context) bool {
	ctx, cancel := context.WithTimeout(ctx, emit.ProposeTimeout)
	defer cancel()

	err := r.deps.Letters.ReleaseStale(ctx)
	if err != nil {
		r.log.Warn("cannot release stale replay claims", "error", err)
	}
	return err == nil
}

// scan visits each letter once, starting above cursor and wrapping around. It returns the cursor for the next scan.
func (r *Replayer) scan(ctx context.Context, cursor uint64) uint64 {
	start := cursor
	wrapped := cursor == 0
	switch r.cfg.Order {
	case spec.OrderTotal:
		// Only the oldest letter may be sent, so always start from the beginning.
		start = 0
		cursor = 0
		wrapped = true
	case spec.OrderKey:
		// The letters up to start block their lanes, so the first round must see them even though it skips them.
		cursor = 0
	}

	progress := scanProgress{rate: 1, began: r.deps.Letters.Stamp()}
	defer progress.report(r.log)

	round := r.newGroup(target.Scheduled, Claim{Scheduled: true})
	for {
		page, err := r.deps.Letters.Replayable(ctx, cursor, scanPage)
		if err != nil {
			r.log.Warn("dead letters cannot be listed", "error", err)
			return cursor
		}

		if len(page) == 0 {
			if wrapped || start == 0 {
				return 0
			}

			// Wrap around, and begin a second round in which no lane is blocked yet.
			cursor = 0
			wrapped = true
			round = r.newGroup(target.Scheduled, round.claim)
			continue
		}

		for len(page) > 0 {
			g, complete := round.next(ctx, &page)
			last := g.letters[len(g.letters)-1].Seq
			if r.exhausted(&g) {
				cursor = last
				continue
			}

			backAtStart := wrapped && start > 0 && g.letters[0].Seq > start
			if backAtStart {
				return 0
			}
			if ctx.Err() != nil || !r.deps.Lease.Valid() {
				return cursor
			}

			// Expired letters are left to operators, so they do not block their lanes.
			if g.hasExpired(ctx) {
				cursor = last
				continue
			}

			// If the order keys cannot be read, any later letter might share one of them, so the scan must stop.
			// The next scan starts from the beginning, so that it still reaches the earlier letters.
			if err := g.buildBatch(ctx); err != nil {
				r.log.Warn("scheduled replay stopped", "id", g.letters[0].ID, "error", err)
				return 0
			}

			// A group that is skipped blocks its lanes, so that later letters cannot overtake it.
			lanes := emit.LaneKeys(r.cfg.Order, g.batch.Deliveries)
			beforeStart := !wrapped && last <= start
			if beforeStart || !complete || progress.tooEarly(&g) || g.replay.blockerOf(lanes) != "" {
				g.replay.Block(lanes, forLaterScan)
				cursor = last
				continue
			}

			// Read the health before the attempt, which changes it. If the destination was unhealthy, one failure ends the
			// scan.
			healthy := r.deps.Target.Status().Healthy(time.Now())
			err := g.sendWhenAdmitted(ctx)
			if _, denied := errors.AsType[noPermit](err); denied {
				return cursor
			}
			cursor = last

			if _, throttled := errors.AsType[keyThrottled](err); throttled {
				g.replay.Block(lanes, forLaterScan)
				continue
			}
			if !progress.recordAndWait(ctx, &g, err, healthy) {
				return cursor
			}
		}
	}
}

const forLaterScan = "a dead letter that waits for a later scan"

// scanProgress holds the results of one scan so far.
type scanProgress struct {
	tried, failed int
	failuresInRow int
	rate          float64 // replays per second
	began         int64   // the cluster's time at the start of the scan
}

func (s *scanProgress) report(log *slog.Logger) {
	if s.tried > 0 {
		log.Info("scheduled replay ended", "tried", s.tried, "delivered", s.tried-s.failed)
	}
}

// tooEarly reports whether g must wait for a later scan, because one of its letters is claimed or is newer than this scan.
// A new letter may have a predecessor that also became a dead letter after the scan had passed its position.
func (s *scanProgress) tooEarly(g *letterGroup) bool {
	return slices.ContainsFunc(g.letters, func(l OpenLetter) bool { return l.Claimed || l.Stamp > s.began })
}

// recordAndWait records the result of replaying g, and waits until the next replay is due. It reports whether the scan may continue.
func (s *scanProgress) recordAndWait(ctx context.Context, g *letterGroup, err error, healthy bool) bool {
	// The letters are claimed by another replay or currently unavailable, which does not count as a failure.
	if err != nil {
		return loop.Sleep(ctx, 50*time.Millisecond)
	}

	s.tried++
	if g.undelivered == "" {
		s.failuresInRow = 0
		s.rate = min(2*s.rate, g.replay.rule.rate)
	} else {
		s.failed++
		s.failuresInRow++
		s.rate = 1
	}

	probeFailed := s.failuresInRow > 0 && !healthy
	mostFailed := s.tried >= scanSample && 2*s.failed > s.tried
	if s.failuresInRow >= scanFailures || probeFailed || mostFailed {
		g.log.Warn("scheduled replay stopped: too many failures", "tried", s.tried, "failed", s.failed)
		return false
	}

	return loop.Sleep(ctx, time.Duration(float64(time.Second)/s.rate))
}

// sendWhenAdmitted sends the group, waiting up to one scan interval for the throttle but not for an open breaker. It gives
// up its turn while it waits, so that a manual replay is not held up behind it.
func (g *letterGroup) sendWhenAdmitted(ctx context.Context) error {
	deadline := time.Now().Add(g.cfg.Scan)
	for {
		err := g.send(ctx, g.replay.Queue(&g.batch))

		denied, _ := errors.AsType[noPermit](err)
		admitsInTime := !denied.again.IsZero() && !denied.again.After(deadline)
		if !admitsInTime || g.deps.Target.Status().Open {
			return err
		}
		if !loop.Sleep(ctx, time.Until(denied.again)) {
			return err
		}
	}
}

// next removes the first letter and its siblings from the page, and returns them as a group with a new claim id. It returns
// false if the siblings could not be determined.
func (g letterGroup) next(ctx context.Context, page *[]OpenLetter) (letterGroup, bool) {
	_, _ = rand.Read(g.claim.ID[:])
	g.letters = (*page)[:1:1]
	*page = (*page)[1:]

	all, err := g.withSiblings(ctx, g.letters[0])

	// A sink with a result for each event may have rejected only some events of the batch.
	siblings := len(all)
	all = slices.DeleteFunc(all, func(l OpenLetter) bool { return l.Rejected })
	if len(all) > 1 {
		g.letters = all
		last := all[len(all)-1].Seq
		for len(*page) > 0 && (*page)[0].Seq <= last {
			*page = (*page)[1:]
		}
	}

	if len(all) < siblings && !g.cfg.SinkKnowsParts() {
		renamePart(g.letters)
	}
	return g, err == nil
}

// exhausted reports whether any letter of g has reached max_retries, which rules out the whole group.
func (r *Replayer) exhausted(g *letterGroup) bool {
	return slices.ContainsFunc(g.letters, func(l OpenLetter) bool { return r.cfg.Emitter.DeadLetter.Exhausted(l.Redeliveries) })
}
