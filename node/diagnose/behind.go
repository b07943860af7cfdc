package diagnose

import (
	"fmt"
	"math"
	"time"

	"penstock/client/apitype"
	"penstock/fsm"
	"penstock/internal/humanize"
	"penstock/internal/spec"
	"penstock/node/history"
)

// isLate reports whether the oldest due event has waited for longer than late_after.
func (v *view) isLate(e *emitter) bool {
	waited := v.waited(e) - e.declared.Batch.Linger.Duration()
	if e.progress.oldest.estimated {
		waited -= time.Duration(fsm.StampError)
	}
	return waited > e.lateLimit()
}

// lateLimit returns the emitter's late_after, whose default depends on whether its attempts are failing.
func (e *emitter) lateLimit() time.Duration {
	s := &e.status
	failing := s.Retrying > 0 || !s.OldestFailed.IsZero() || s.Down || e.ParkedKeys > 0

	// A timeout doesn't explain the wait of an emitter that can't make any attempts either.
	stopped := !e.runs || s.Blocked != ""
	return e.declared.LateLimit(failing || stopped)
}

// isFull reports whether the emitter's backlog uses up its own limit, or much of a log that has no space left.
func (v *view) isFull(e *emitter) bool {
	// A limit counts as reached a little early, because the next request may be large.
	const nearly = 0.95
	if e.Ledger.Pending == 0 {
		return false
	}

	backlog := v.backlog(e)
	log := v.deps.Forecast.Log()
	return backlog.Ratio() >= nearly || (log.Ratio() >= nearly && backlog.Bytes >= log.Limit/10)
}

const (
	// trendWindow is the time over which a backlog must have shrunk before the emitter is said to be catching up.
	trendWindow = 3 * time.Minute
	// warmUp is how long an emitter must have been watched before its trend says anything.
	warmUp = 30 * time.Second
	// catchUpMargin is the factor by which more events must leave than arrive. Less than that may be noise.
	catchUpMargin = 1.1
	// longestDrain is how far away the end of a backlog may be before it is critical, although it drains.
	longestDrain = 24 * time.Hour
)

// trend describes the last trendWindow of an emitter, or the time since it was started or resumed.
type trend struct {
	arriving, leaving float64 // events per second
	watched           time.Duration
	improving         bool // more events leave than arrive, and the age of the oldest has not risen
}

func (t trend) arrivals() string { return "the incoming rate is " + perSecond(t.arriving) }

func perSecond(events float64) string {
	// A rate that is a difference of two others may be a rounding error instead of 0.
	rate := humanize.Rate(math.Round(events*1e6) / 1e6)
	if rate == "1" {
		return "1 event a second"
	}
	return rate + " events a second"
}

// trendOf computes the emitter's trend. It uses the counters in the replicated state, so the trend survives a change of
// owner.
func (v *view) trendOf(e *emitter) trend {
	t := trend{watched: v.watched(e, trendWindow)}
	t.arriving, t.leaving = ratesOf(v.stepsWithin(e, t.watched))
	t.improving = t.leaving > catchUpMargin*t.arriving && !e.progress.ageRises && v.quotaRate(e) > t.arriving
	return t
}

// watched shortens a window to the time since the emitter was started or resumed, or since this node was.
func (v *view) watched(e *emitter, window time.Duration) time.Duration {
	return min(window, v.now.Sub(e.progress.began), v.now.Sub(v.started))
}

// ratesOf returns how many events a second have arrived and left after the first of the steps. Discarded events don't count as
// leaving, because expiry also shrinks the backlog of an emitter that delivers nothing.
func ratesOf(steps []history.Step) (arriving, leaving float64) {
	if len(steps) < 2 {
		return 0, 0
	}

	var resolved, discarded float64
	for _, s := range steps[1:] {
		resolved += float64(s.Delivered + s.Failed)
		discarded += float64(s.Discarded)
	}

	first, last := steps[0], steps[len(steps)-1]
	seconds := float64(last.At - first.At)

	// Pending is a step's highest, so it still includes a burst that has left later in that step. Counting the burst of the last
	// step as well would take it for arrivals.
	resolvedBetween := resolved + float64(first.Delivered+first.Failed) - float64(last.Delivered+last.Failed)
	return max(0, resolvedBetween+float64(last.Pending-first.Pending)) / seconds, (resolved - discarded) / seconds
}

// drainOf returns the rates since the peak of the backlog, and whether it drains. The events of one burst are equally old, so the
// oldest never gets younger. It's therefore enough that the oldest event keeps changing.
func (v *view) drainOf(e *emitter) (t trend, drains bool) {
	window := max(warmUp, e.lateLimit())
	steps := v.stepsWithin(e, v.watched(e, window))
	peak := peakOf(steps)
	t.arriving, t.leaving = ratesOf(steps[peak:])

	// Behind a quota, the backlog peaks just as the quota renews, so the time since then leaves out the wait.
	t.leaving = min(t.leaving, v.quotaRate(e))

	// Every backlog shrinks between two bursts. One that reached a new peak when it was already late may be piling up, so it has
	// to shrink for longer.
	sincePeak := time.Duration(len(steps)-peak) * history.Spans[0].Step
	peakedOnTime := v.waited(e)-sincePeak < window
	pastPeak := peak <= len(steps)/2 || (peakedOnTime && sincePeak >= warmUp)

	advances := v.now.Sub(e.progress.advanced) < window
	return t, pastPeak && advances && t.leaving > t.arriving
}

// peakOf returns the index of the last step in which the backlog rose to its highest, as if nothing had been discarded.
func peakOf(steps []history.Step) (peak int) {
	var discarded, before, highest float32
	for i, s := range steps {
		backlog := s.Pending + discarded
		if backlog > before && backlog >= highest {
			peak, highest = i, backlog
		}
		before = backlog

		// Pending is the step's highest, so it may still include the step's own discards.
		discarded += s.Discarded
	}
	return peak
}

// secondsToCatchUp requires that more events leave than arrive.
func (t trend) secondsToCatchUp(e *emitter) float64 {
	return math.Ceil(float64(e.due()) / (t.leaving - t.arriving))
}

func (t trend) expectedEnd(e *emitter) string {
	return " At this rate it will have caught up in " + humanize.Seconds(t.secondsToCatchUp(e)) + "."
}

// delay is the reason why an emitter is behind.
type delay struct {
	detail          string // a few words, for its state
	cause           string
	remedy, command string
}

// behindFinding describes a late emitter. The finding is critical, unless the emitter is catching up, its backlog
// drains in time, or it is too early to say.
func (v *view) behindFinding(e *emitter) apitype.Finding {
	t := v.trendOf(e)
	d := v.delayOf(e, t)
	f := apitype.Finding{
		Title:       e.String() + " is " + humanize.Duration(v.waited(e)) + " behind",
		Since:       e.Since,
		Cause:       d.cause,
		Consequence: v.waiting(e),
		Remedy:      d.remedy,
		Command:     d.command,
	}
	if f.Command == "" {
		f.Command = "penstock emitter show " + e.String()
	}

	if t.improving && t.watched >= trendWindow {
		return catchingUp(e, t, f)
	}

	if drain, drains := v.drainOf(e); drains {
		// The last of the waiting events may be as old as the first. Later arrivals don't hold it up.
		longestWait := v.waited(e).Seconds() + float64(e.due())/drain.leaving
		expiresFirst := e.declared.ExpireAfter != 0 && longestWait > e.declared.ExpireAfter.Duration().Seconds()
		endsSoon := drain.secondsToCatchUp(e) <= longestDrain.Seconds()

		// Whoever sets late_after has said that a burst must not make events wait any longer.
		if e.declared.LateAfter == 0 && !expiresFirst && endsSoon {
			return catchingUp(e, drain, f)
		}
		f.Consequence += drain.expectedEnd(e)
		if expiresFirst {
			f.Consequence += " Events may expire before then."
		}
	}

	if t.improving || t.watched < warmUp {
		// The trend is also short if only this node has just started, and then the cause still holds.
		if v.now.Sub(e.progress.began) < trendWindow {
			f.Cause = "It was started or resumed only recently, so it is not known yet whether it will catch up"
		}
		f.Remedy = "Look again in a few minutes."
		return emitterBehind.of(apitype.Warning, f)
	}
	return emitterBehind.of(apitype.Critical, f)
}

// catchingUp turns the finding about a late emitter into a warning that says when its backlog will end.
func catchingUp(e *emitter, t trend, f apitype.Finding) apitype.Finding {
	f.Title += ", and is catching up"
	f.Cause = fmt.Sprintf("It delivers %s, while %s", perSecond(t.leaving), t.arrivals())
	f.Consequence += t.expectedEnd(e)
	f.Remedy = "No action is needed if that is soon enough."
	if e.declared.Rate.Interval() > 0 {
		f.Remedy += " You can also raise " + rateOrLateAfter
	}
	return emitterBehind.of(apitype.Warning, f)
}

// The rate is often the destination's limit, which nobody can raise.
const rateOrLateAfter = "the emitter's rate, or its late_after to more than the longest wait that you expect."

// delayOf names what the oldest events wait for, as far as that is known.
func (v *view) delayOf(e *emitter, t trend) delay {
	s := &e.status
	arriving := t.arrivals()
	interval := e.declared.Rate.Interval()

	switch {
	case !e.runs:
		return v.withoutOwner(e)
	case s.FullOfDelayed && e.progress.oldest.estimated:
		return fullOfDelayed(e)
	case e.progress.oldest.estimated:
		return v.notRead(e)
	case s.Queue != nil && v.now.Sub(s.Queue.LastReceive) >= recently && !s.OldestAwaitsKey:
		return v.withoutWorkers(e)
	case v.isRateLimited(e):
		return delay{
			detail: "the destination limits the rate",
			cause:  fmt.Sprintf("%s. It accepts %s, while %s", lastFailure(e), perSecond(t.leaving), arriving),
			remedy: "Raise the destination's limit, or send larger batches. " + batchesAreForNewEvents,
		}
	case v.hasBlockedKey(e):
		return v.blockedKey(e)
	case s.LoweredTo > 0 && v.now.Sub(s.LastSuccess) < recently:
		return delay{
			detail: loweredConcurrency(e),
			cause:  fmt.Sprintf("The destination seems overloaded (%s). It gets %s, while %s", loweredConcurrency(e), perSecond(t.leaving), arriving),
			remedy: "A higher concurrency would not help. Give the destination more workers, or make it faster.",
		}
	case v.failuresPersist(e):
		orRetry, retryCommand := skipWait(e)
		return delay{
			detail:  "its oldest events keep failing",
			cause:   v.failures(e),
			remedy:  "Fix the destination." + v.next(e, "attempt") + orRetry,
			command: retryCommand,
		}
	case interval > 0 && (s.AwaitsRate || t.leaving*interval.Seconds() >= 0.8*float64(e.declared.Batch.Events)):
		return delay{
			detail: "its rate is too low",
			cause:  fmt.Sprintf("Its rate is limited to %s, while %s", e.declared.Rate, arriving),
			remedy: "Raise " + rateOrLateAfter,
		}
	case s.AwaitsMemory:
		return delay{
			detail: "its attempts wait for memory",
			cause:  "The running attempts on " + v.nameOf(e.Ledger.Owner) + " use all the memory that limits.delivery_memory allows them",
			remedy: "Fix any destinations that hang, lower batch.bytes, or raise limits.delivery_memory.",
		}
	case s.Queue != nil:
		return slowWorkers(e, t)
	case s.InFlight == 0 && t.leaving == 0:
		return v.unknownDelay(e, "It has read the oldest waiting event, but makes no attempts")
	}
	return slowDestination(e, t)
}

func loweredConcurrency(e *emitter) string {
	return fmt.Sprintf("concurrency %d of %d, lowered by timeouts", e.status.LoweredTo, e.declared.Concurrency)
}

// unknownDelay says what was observed, and that nothing explains it.
func (v *view) unknownDelay(e *emitter, observed string) delay {
	return delay{
		detail: "the cause is unknown",
		cause:  observed + ". The cause is unknown",
		remedy: "Look for errors in the log of " + v.nameOf(e.Ledger.Owner) + ". If there are none, restart that node, and please report it as a bug.",
	}
}

func (v *view) withoutOwner(e *emitter) delay {
	owner := e.Ledger.Owner
	switch {
	case owner == "":
		return delay{
			detail:  "no node runs it",
			cause:   "The emitter is not assigned to any node",
			remedy:  "Check that a node is ready and is not being drained.",
			command: "penstock cluster status",
		}
	case v.reports[owner] == nil:
		return delay{
			detail:  "its owner " + owner + " does not respond",
			cause:   "Its owner " + owner + " does not respond",
			remedy:  "Check that node, and restart it if it hangs.",
			command: "penstock cluster status",
		}
	}
	return v.unknownDelay(e, "Its owner "+v.nameOf(owner)+" responds, but does not report on this emitter")
}

// notRead explains why the owner does not report the oldest waiting event, as far as the replicated state shows it.
func (v *view) notRead(e *emitter) delay {
	seq := e.progress.oldest.seq
	info, _ := v.deps.Machine.Emitter(e.ref)
	barrier, held := v.barrierOf(e)

	switch {
	case held && seq > barrier.After:
		return v.barrierDelay(e, barrier)
	case v.deps.Machine.HeldForMove(e.ref, seq):
		return delay{
			detail: "a move task holds its oldest events",
			cause:  "Its oldest events are held for a move task",
			remedy: "Let the task finish, or cancel it.",
		}
	case e.status.OutOfCapacity:
		return delay{
			detail: "too many failing events wait",
			cause:  "So many events are waiting for a retry that the emitter has stopped reading new ones",
			remedy: "Fix the destination, or lower retry.ttl.",
		}
	case seq > info.DecidedSeq && seq <= info.CutSeq:
		return v.unknownDelay(e, "Its filter or expressions have not been evaluated for the oldest waiting event")
	case seq > e.status.ReadTo:
		return v.unknownDelay(e, "It has not read the oldest waiting event")
	}
	return v.unknownDelay(e, "It has read the oldest waiting event, but has not finished it")
}

func fullOfDelayed(e *emitter) delay {
	return delay{
		detail: "it holds too many delayed events",
		cause:  "It holds " + humanize.Count(e.Delayed, "delayed event") + " and has no capacity for more, so it reads no later events, even if they are due",
		remedy: "Cancel delayed events that you do not need. The command counts all delayed events, so narrow it with --type, --since " +
			"or --until before you leave out --dry-run.",
		command: "penstock delayed cancel " + e.String() + " --dry-run --reason REASON",
	}
}

// hasBlockedKey reports whether the oldest event keeps failing, and later events wait for it because the channel is ordered.
func (v *view) hasBlockedKey(e *emitter) bool {
	return e.status.OldestBlocks && e.status.BehindOldest > 0 && v.oldestKeepsFailing(e)
}

func (v *view) blockedKey(e *emitter) delay {
	d := delay{
		detail: "a failing event blocks later ones",
		remedy: "Fix the destination, and the event will be retried automatically.",
	}
	if stuck, ok := v.deps.Machine.StuckAt(e.ref, e.progress.oldest.seq); ok {
		offer := " Or discard the event"
		if stuck.StuckEvents > 1 {
			offer = " The event is in a batch of " + humanize.Count(stuck.StuckEvents, "event") +
				", and any of them may be the cause. You can discard only the whole batch, including its good events,"
		}
		d.remedy += offer + " with: penstock dlq discard --id " + stuck.ID + " --reason REASON"
	}

	subject, blocked := "The oldest event", "its order key"
	if blocker := v.example(e, e.progress.oldest.seq); blocker != nil {
		subject = "Event " + humanize.Quote(blocker.ID, quoted)
		d.command = "penstock explain " + blocker.Position.String()
		if blocker.Key != "" {
			blocked = "the order key " + humanize.Quote(blocker.Key, quoted)
		}
	}
	if e.channel.Spec.Order == spec.OrderTotal {
		blocked = "the channel"
	}

	behind := humanize.Count(e.status.BehindOldest, "event")
	d.cause = fmt.Sprintf("%s keeps failing and blocks %s, with at least %s behind it. %s", subject, blocked, behind, v.failures(e))
	return d
}

func (v *view) withoutWorkers(e *emitter) delay {
	d := delay{
		detail: "no worker receives its events",
		cause:  "No worker has received an event since the emitter started, " + humanize.Duration(e.status.RunsFor) + " ago",
		remedy: "Start the workers of the queue " + e.Destination + ". If they run, look in their logs for a rejected access key.",
	}
	if last := e.status.Queue.LastReceive; !last.IsZero() {
		d.cause = "No worker has received an event for " + humanize.Duration(v.now.Sub(last))
	}
	return d
}

// drainBeforeNewKeys belongs to any advice to use more keys, because a producer can change its keys without a warning from us.
const drainBeforeNewKeys = "Let the backlog drain before you change the keys, because events with a new key overtake those that wait."

func slowWorkers(e *emitter, t trend) delay {
	rates := fmt.Sprintf("The workers acknowledge %s, while %s", perSecond(t.leaving), t.arrivals())
	if e.status.OldestAwaitsKey {
		return delay{
			detail: "its events wait for earlier ones",
			cause:  rates + ". The oldest event waits for an earlier one that a worker holds, because the channel is ordered",
			remedy: "More workers would not help. Make them faster, or spread the events over more order keys. " + drainBeforeNewKeys,
		}
	}
	return delay{
		detail: "its workers do not keep up",
		cause:  rates + ". They hold " + humanize.Count(e.status.Queue.Leased, "lease"),
		remedy: "Start more workers for the queue " + e.Destination + ".",
	}
}

const batchesAreForNewEvents = "A larger batch.events applies only to new events, unless a sink plugin joins batches."

func slowDestination(e *emitter, t trend) delay {
	s, concurrency := &e.status, e.declared.Concurrency
	d := delay{detail: "the destination is slow"}
	d.cause = fmt.Sprintf("The destination takes %s to respond, so it gets %s, while %s",
		responseTime(s.ResponseTime), perSecond(t.leaving), t.arrivals())
	perRequest := 1.0
	if e.declared.Batch.Events > 1 {
		perRequest = max(1, t.leaving*s.ResponseTime.Seconds()/float64(concurrency))
	}

	// The headroom lets the emitter catch up, instead of merely keeping pace.
	const headroom = 1.25
	needed := int(math.Ceil(headroom * t.arriving * s.ResponseTime.Seconds() / perRequest))

	switch {
	case s.ResponseTime == 0 && t.leaving == 0:
		d.cause = "The destination has not responded yet to " + humanize.Count(s.InFlight, "running attempt")
		d.remedy = "Check the destination."
	case e.channel.Spec.Order == spec.OrderTotal:
		d.cause += ". With order: total, only one request runs at a time"
		d.remedy = "Make the destination faster, or send larger batches. " + batchesAreForNewEvents
	case s.AwaitsKeys:
		d.detail = "events are waiting for earlier ones with the same key"
		d.cause += ". The waiting events belong to " + humanize.Count(s.InFlight, "busy order key") + ", and each key is sent one request at a time"
		d.remedy = "More concurrency would not help. Make the destination faster, send larger batches, or spread the events over more keys. " +
			batchesAreForNewEvents + " " + drainBeforeNewKeys
	case needed > spec.MaxConcurrency:
		d.remedy = "Even the highest concurrency would not keep up. Make the destination faster, or send larger batches. " + batchesAreForNewEvents
	case needed > concurrency:
		d.remedy = fmt.Sprintf("Make the destination faster, or raise the emitter's concurrency from %d to %d, which would keep up.", concurrency, needed)
	default:
		d.remedy = "Make the destination faster, or raise the emitter's concurrency."
	}
	return d
}

func responseTime(d time.Duration) string {
	if d < time.Second {
		return humanize.Rate(d.Seconds()*1000) + " ms"
	}
	return humanize.Rate(d.Seconds()) + " s"
}
