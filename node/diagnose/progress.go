package diagnose

import (
	"context"
	"maps"
	"slices"
	"sync"
	"time"

	"penstock/fsm"
	"penstock/fsm/command"
	"penstock/internal/delivery"
)

// Every pending event is known to be due later, is leased to a worker, or is waiting. The owner reports on the events that it
// has read. All others are taken from the replicated state and count as waiting, so no fault of the owner can hide them.

// progress is how far an emitter has come, as this node sees it.
type progress struct {
	oldest   waitingEvent // zero if no event waits
	began    time.Time    // when the emitter was first started, or was last resumed
	ageRises bool         // the oldest event is older than the oldest one was at the start of the trend
	advanced time.Time    // when another event last became the oldest, or zero if this node has not seen that
	lossSeen time.Time    // when this node last noticed that more events were lost
	jobMoved time.Time    // when this node last saw the emitter's job start, resume or advance
}

// waitingEvent is a pending event that is not known to be delayed or leased.
type waitingEvent struct {
	seq   uint64
	since time.Time
	// estimated means that the owner has not reported the event, so since can be too early by fsm.StampError.
	estimated bool
}

// trackProgress looks at the emitters, so that their tracks are current even if nobody asks for the status. A cluster
// without pending events or running jobs has nothing to track.
func (s *Service) trackProgress(ctx context.Context) {
	hasPending := func(c fsm.ChannelInfo) bool {
		ledger, _ := s.deps.Machine.LedgerOf(c.Name)
		return slices.ContainsFunc(ledger.Rows, func(row fsm.BalanceRow) bool { return row.Pending > 0 })
	}
	isRunning := func(j fsm.Job) bool { return j.State == command.JobRunning }
	if !slices.ContainsFunc(s.deps.Machine.Channels(), hasPending) && !slices.ContainsFunc(s.deps.Machine.Jobs(), isRunning) {
		return
	}

	if v, err := s.newView(ctx, func(string) bool { return false }); err == nil {
		v.emitters("")
	}
}

// progressOf returns the emitter's progress, and records the observation in its track.
func (v *view) progressOf(e *emitter) progress {
	v.tracker.mu.Lock()
	defer v.tracker.mu.Unlock()

	track := v.tracker.of(e.ref, v.now)
	if track.seen.IsZero() {
		track.onTimeUntil = v.onTimeElsewhere(e.ref)
	}

	// The owner knows more about its event, so an estimate wins only if it is older for certain.
	reported, unreported := v.oldestWaiting(e, track.onTimeUntil)
	oldest := older(reported, unreported, time.Duration(fsm.StampError))
	track.note(e, oldest.since, v.now)
	track.noteOldest(oldest.seq, v.now)
	track.noteJob(&e.job, v.now)
	if e.Ledger.Lost > track.lost {
		track.lost, track.lossSeen = e.Ledger.Lost, v.now
	}

	// This takes no margin, because events that keep falling due would otherwise drag the time of an unread one along.
	track.advance(e, older(reported, unreported, 0).since, v.now)

	// An emitter that keeps up would otherwise seem to be up to a minute behind.
	if oldest.estimated && e.runs && v.now.Sub(oldest.since) <= time.Duration(fsm.StampError) {
		oldest = waitingEvent{}
	}
	return progress{
		oldest:   oldest,
		began:    track.began,
		advanced: track.advanced,
		lossSeen: track.lossSeen,
		jobMoved: track.jobMoved,
		ageRises: len(track.ages) > 0 && v.now.Sub(oldest.since) > track.ages[0].age,
	}
}

// older returns b if it has waited longer than a by more than the margin, and otherwise a. Either may be zero.
func older(a, b waitingEvent, margin time.Duration) waitingEvent {
	if a.since.IsZero() || (!b.since.IsZero() && b.since.Add(margin).Before(a.since)) {
		return b
	}
	return a
}

// oldestWaiting returns two candidates for the event that has waited longest, which the caller compares. An event is waiting
// if it is pending and is not known to be delayed or leased. Either candidate may be zero.
//
//   - reported is the oldest waiting event according to the emitter's owner, which knows only the events that it has read.
//   - unreported is the first pending event that the owner's report does not cover. It comes from the replicated state, so a
//     stuck or missing owner cannot hide it, but its time is only an estimate.
//
// onTimeUntil is the time up to which the emitter is known to have kept up (see track).
func (v *view) oldestWaiting(e *emitter, onTimeUntil time.Time) (reported, unreported waitingEvent) {
	status := &e.status
	_, oldestPendingStamp, anyPending := v.deps.Machine.PendingFrom(e.ref, 0)
	if !anyPending {
		return waitingEvent{}, waitingEvent{}
	}

	// The report is a moment old. If its event was due before the oldest pending event was committed, it has finished since.
	reportsWaiting := !status.Oldest.IsZero()
	if reportsWaiting && !status.Oldest.Before(time.Unix(0, oldestPendingStamp)) {
		reported.seq, _, _ = v.deps.Machine.PendingFrom(e.ref, status.OldestSeq)
		reported.since = status.Oldest.UTC()
	}

	// The report covers the events that the owner has read. But if it mentions no waiting, delayed or leased event, it
	// explains none of the pending ones, however far the owner has read.
	var coveredTo uint64
	if reportsWaiting || status.HoldsBack() {
		coveredTo = status.ReadTo
	}
	seq, stamp, ok := v.deps.Machine.PendingFrom(e.ref, coveredTo+1)
	if !ok {
		return reported, waitingEvent{}
	}

	// Estimate that the unreported event has waited since its commit, plus the emitter's fixed delay.
	since := time.Unix(0, stamp).Add(e.declared.Delay.Duration())

	// That is too early for an event with a deliver_at, or with its own delay or lease, whose time only the owner can tell.
	// A new owner must read all those events again, and they were not waiting while the previous owner kept up.
	if e.hasOwnTimes() && onTimeUntil.After(since) {
		since = onTimeUntil
	}

	// The event is not waiting while its fixed delay runs. On a paused emitter, an event with its own time is assumed not to
	// be due.
	isDelayed := e.declared.Delay > 0 && since.After(v.now)
	mayBeDelayed := e.hasOwnTimes() && e.Ledger.Stopped()
	if isDelayed || mayBeDelayed {
		return reported, waitingEvent{}
	}
	return reported, waitingEvent{seq: seq, since: since.UTC(), estimated: true}
}

// hasOwnTimes reports whether the spec alone does not say when a pending event is due.
func (e *emitter) hasOwnTimes() bool { return e.declared.DeliverAt != "" || e.declared.Queue != nil }

// unread counts the events that the owner has not read, for an emitter whose events may not be due.
func (v *view) unread(e *emitter) uint64 {
	if !e.runs || e.Delayed == 0 {
		return 0
	}

	seq, _, ok := v.deps.Machine.PendingFrom(e.ref, e.status.ReadTo+1)
	if !ok {
		return 0
	}

	info, _ := v.deps.Machine.Emitter(e.ref)
	return min(info.NextSeq-min(seq, info.NextSeq), e.due())
}

// onTimeElsewhere returns the time until which the emitter has kept up, according to the nodes' reports. A node that has just
// started begins its own track there, because a restart would otherwise make late events look new. If the nodes disagree, the
// earliest time wins, and if none of them reports waiting events, the emitter is on time until now.
func (v *view) onTimeElsewhere(ref delivery.EmitterRef) time.Time {
	until := v.now
	for _, nodeReport := range v.reports {
		for _, waiting := range nodeReport.Waiting {
			if waiting.Ref == ref && waiting.Since.Before(until) {
				until = waiting.Since
			}
		}
	}
	return until
}

const (
	// trackLifetime is how long a track stays valid after its emitter was last observed.
	trackLifetime = 2 * time.Minute
	// ageSampleInterval is the least time between two samples of the oldest event's age.
	ageSampleInterval = 10 * time.Second
)

// tracker remembers what this node has seen of each emitter, across the emitter's owners. The zero value is ready for use.
type tracker struct {
	mu     sync.Mutex
	tracks map[delivery.EmitterRef]*track
	swept  time.Time
}

type track struct {
	seen time.Time
	// onTimeUntil is the latest time before which no event that is still pending was waiting. It never goes back.
	onTimeUntil time.Time
	ownTimes    bool // see emitter.hasOwnTimes
	began       time.Time
	hasRun      bool        // since began
	ages        []ageSample // within the trendWindow, and only while events wait
	oldestSeq   uint64      // at the last observation, or 0 if no event was waiting
	advanced    time.Time   // see progress
	lost        uint64      // events, at the last observation
	lossSeen    time.Time   // see progress
	job         jobPlace    // at the last observation
	jobMoved    time.Time   // see progress
}

// jobPlace changes whenever a job advances, or is paused or resumed.
type jobPlace struct {
	id     [16]byte
	state  command.JobState
	next   uint64
	events uint64 // with a result, which can lie behind next
}

type ageSample struct {
	at  time.Time
	age time.Duration
}

// of returns the emitter's track, which is empty if this node has not seen the emitter lately. The caller holds mu.
func (t *tracker) of(ref delivery.EmitterRef, now time.Time) *track {
	if t.tracks == nil {
		t.tracks = map[delivery.EmitterRef]*track{}
	}
	if now.Sub(t.swept) > trackLifetime {
		maps.DeleteFunc(t.tracks, func(_ delivery.EmitterRef, old *track) bool { return old.isStale(now) })
		t.swept = now
	}

	if known := t.tracks[ref]; known == nil || known.isStale(now) {
		t.tracks[ref] = new(track)
	}
	return t.tracks[ref]
}

func (t *track) isStale(now time.Time) bool { return now.Sub(t.seen) > trackLifetime }

// note records one observation of the emitter. oldest is zero if no event is waiting.
func (t *track) note(e *emitter, oldest, now time.Time) {
	t.seen = now
	t.ownTimes = e.hasOwnTimes()

	// A pause begins a new trend, but a restart does not.
	switch {
	case e.Ledger.Stopped(), !e.runs && t.began.IsZero():
		t.began = now
		t.hasRun = false
	case e.runs && !t.hasRun:
		if started := now.Add(-e.status.RunsFor); started.After(t.began) {
			t.began = started
		}
		t.hasRun = true
	}

	if oldest.IsZero() || e.Ledger.Stopped() {
		t.ages = nil
		return
	}

	t.ages = slices.DeleteFunc(t.ages, func(s ageSample) bool { return now.Sub(s.at) > trendWindow })
	if len(t.ages) == 0 || now.Sub(t.ages[len(t.ages)-1].at) >= ageSampleInterval {
		t.ages = append(t.ages, ageSample{at: now, age: now.Sub(oldest)})
	}
}

// noteOldest records which event is the oldest, or 0 for none.
func (t *track) noteOldest(seq uint64, now time.Time) {
	if t.oldestSeq != 0 && seq != t.oldestSeq {
		t.advanced = now
	}
	t.oldestSeq = seq
}

// noteJob records how far the emitter's job has come. j is zero if there is none.
func (t *track) noteJob(j *fsm.Job, now time.Time) {
	if place := (jobPlace{j.ID, j.State, j.Next, j.Events()}); place != t.job {
		t.job = place
		t.jobMoved = now
	}
}

// advance moves onTimeUntil up to the earliest time since which an event may have waited, which is zero if none waits.
func (t *track) advance(e *emitter, earliest, now time.Time) {
	if earliest.IsZero() || e.Ledger.Stopped() {
		earliest = now
	}
	if earliest.After(t.onTimeUntil) {
		t.onTimeUntil = earliest
	}
}

// waitingSince is the part of a track that other nodes need.
type waitingSince struct {
	Ref   delivery.EmitterRef `json:"ref"`
	Since time.Time           `json:"since"`
}

// report returns the emitters whose events wait, and for which the replicated state cannot tell since when.
func (t *tracker) report(now time.Time) (all []waitingSince) {
	t.mu.Lock()
	defer t.mu.Unlock()
	for ref, track := range t.tracks {
		if track.ownTimes && len(track.ages) > 0 && !track.isStale(now) {
			all = append(all, waitingSince{Ref: ref, Since: track.onTimeUntil})
		}
	}
	return all
}

// restore continues the count of the previous process, which matters if no other node has watched the emitter meanwhile.
func (t *tracker) restore(saved []waitingSince, now time.Time) {
	t.mu.Lock()
	defer t.mu.Unlock()

	for _, w := range saved {
		track := t.of(w.Ref, now)
		if track.seen.IsZero() || w.Since.Before(track.onTimeUntil) {
			track.onTimeUntil = w.Since
		}
		track.seen = now
	}
}
