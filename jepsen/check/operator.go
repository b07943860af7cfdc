package check

import (
	"math"
	"slices"
	"strings"
	"time"

	"penstock/jepsen/history"
)

const noActions = "no operator did this during the run"

// checkJobs verifies that a replay job skips nothing: each event that it had to send has arrived, or the job counts it
// as failed or gone. An event that was still pending must arrive too, unless its own delivery may have ended otherwise.
func checkJobs(in Input, f *facts) *Result {
	r := newResult("jobs")
	for _, a := range in.Actions {
		j := a.Job
		if j == nil {
			continue
		}

		r.Numbers[j.State]++
		sum := j.Delivered + j.Failed + j.Skipped + j.TooEarly + j.Gone + j.Pending
		if sum != j.Total || (j.State == "done" && j.Pending > 0) {
			r.fail("the counts of a %s do not add up: %+v", a.Kind, *j)
		}

		arrived := arrivedSince(in, a.Receiver, a.From)
		if j.Delivered > len(arrived) {
			r.fail("a %s says %d delivered, but %s has kept %d since its start: %+v", a.Kind, j.Delivered, a.Receiver, len(arrived), *j)
		}

		if j.Failed > 0 && !mayFail(in, f, a) {
			r.fail("a %s for %s counts events as failed, although nothing rejected them: %+v", a.Kind, a.Receiver, *j)
		}

		missing := slices.DeleteFunc(owedBy(in, f, a), func(event string) bool { return arrived[event] })
		excused := j.Failed + j.Gone + j.Discarded + min(j.TooEarly, mayEndUnsent(in, f, a, missing)) + closedElsewhere(in, a)
		if j.State == "done" && len(missing) > excused {
			r.fail("a %s for %s is done, but %d events have not arrived, such as %s: %+v", a.Kind, a.Receiver, len(missing), missing[0], *j)
		}
	}

	return r.compared(len(r.Numbers), true, noActions)
}

// mayFail reports whether a job had a reason to count an event as failed.
func mayFail(in Input, f *facts, job history.Action) bool {
	e, _ := in.emitter(job.Receiver)
	if e.everSelects() || e.wasStrict() || rejectedSince(f, e.Name, job.From) {
		return true
	}

	invalid := 0
	for k, v := range f.fates {
		if k.channel == e.Channel && v.trait.Invalid {
			invalid++
		}
	}

	// Without force, a job of dead letters holds back the poison that is still invalid.
	if job.Kind != history.DeliveredJob {
		return !job.Force && job.Job.Failed <= invalid
	}
	hasInvalid := invalid > 0

	// An event can only be behind a pending one with its key if it was resolved without a delivery.
	resolvedUnsent := hasInvalid || in.purged(e.Name)+in.discarded(e.Name) > 0 || f.tries[e.Name].rejected > 0
	resolvedUnsent = resolvedUnsent || e.Timing.ExpireAfter > 0

	// The same goes for one that isn't due.
	return (hasInvalid && !job.Force) || ((e.Ordered || e.Timing.Delays()) && resolvedUnsent)
}

// mayEndUnsent counts the events that need not arrive after a job has found them pending. They may have been dropped by an
// operator, or have expired or become dead letters. During a fault, they may also have arrived long before.
func mayEndUnsent(in Input, f *facts, job history.Action, events []string) (n int) {
	e, _ := in.emitter(job.Receiver)
	mayDiscard := in.purged(e.Name)+in.discarded(e.Name) > 0 || e.Timing.ExpireAfter > 0
	if !in.Expect.Quiet || mayDiscard || overlaps(faultSpans(in, ""), job.From, job.From) {
		return len(events)
	}

	for _, event := range events {
		if !owes(f, e, event) || mayBeLetter(f, e, event) {
			n++
		}
	}
	return n
}

// arrivedSince counts an attempt from its response, because only then can it close a dead letter.
func arrivedSince(in Input, emitter string, from int64) map[string]bool {
	arrived := map[string]bool{}
	for _, a := range in.Attempts {
		if a.Emitter == emitter && in.since(a.Until) >= from-int64(commitTimeout) {
			for _, event := range a.KeptEvents() {
				arrived[event] = true
			}
		}
	}
	return arrived
}

// commitTimeout is how long an owner may go on proposing an outcome.
const commitTimeout = 15 * time.Second

// closedElsewhere returns the most dead letters that a job may have found closed without a delivery to its receiver.
func closedElsewhere(in Input, job history.Action) int {
	if job.Kind == history.DeliveredJob {
		return 0
	}
	if job.Receiver != job.Emitter {
		return job.Job.Skipped
	}
	return in.discarded(job.Emitter)
}

// owedBy returns the events that a job certainly had to send, or else count as failed. A job of delivered events reaches from
// the channel's first event at least to the last one that was acknowledged before it, unless it has a position.
func owedBy(in Input, f *facts, job history.Action) (owed []string) {
	if f.trimmed && job.Kind == history.DeliveredJob {
		return nil // it began at the oldest event that was left
	}

	e, _ := in.emitter(job.Receiver)
	for _, s := range f.due(e.Channel) {
		v := f.fates[key{e.Channel, s.Source, s.ID}]
		if v == nil {
			continue
		}

		selected := e.decide(v.trait, job.From, math.MaxInt64)&filters == 0
		var isOwed bool
		switch {
		case job.Kind == history.LettersJob: // only poison has yet to pass the filter
			isOwed = slices.Contains(job.Letters, s.Position) && (selected || e.first(v)&poisons == 0)
		case job.Position != "":
			isOwed = selected && s.Position == job.Position
		default:
			isOwed = selected && v.ok > 0 && v.ackedAt < job.From
		}

		if isOwed {
			owed = append(owed, s.Source+" "+s.ID)
		}
	}
	return owed
}

const (
	// pauseGracePeriod is how long an owner may need to notice a pause.
	pauseGracePeriod = int64(3 * time.Second)
	// announcedGracePeriod is how long an announced at-most-once attempt may then still wait for its plugin.
	announcedGracePeriod = int64(10 * time.Second)
)

// checkPauses verifies that a paused emitter sends nothing, also after a restart or a move.
func checkPauses(in Input, _ *facts) *Result {
	r := newResult("pauses")
	busy := faultSpans(in, "")
	for _, p := range in.Actions {
		if p.Kind != history.Pause || p.To == math.MaxInt64 {
			continue
		}

		from := calm(busy, calm(busy, p.To)+pauseGracePeriod)
		if e, _ := in.emitter(p.Emitter); e.AtMostOnce {
			from += announcedGracePeriod
		}
		if from < p.Until {
			r.Numbers["pauses"]++
		}

		for _, a := range in.Attempts {
			if at := in.since(a.At); a.Emitter == p.Emitter && from < at && at < p.Until {
				r.fail("%s was paused at %v, and sent %s at %v", a.Emitter, round(p.To), a.Events[0], round(at))
			}
		}
	}

	return r.compared(int(r.Numbers["pauses"]), true, noActions)
}

func (in Input) replaysByID(receiver string, at int64) bool {
	return in.acted(func(a history.Action) bool {
		return a.Kind == history.Replay && a.Receiver == receiver && a.From <= at && at <= a.To
	})
}

// checkAudit verifies that each confirmed operator action has an audit record (P9).
func checkAudit(in Input, _ *facts) *Result {
	r := newResult("audit")
	for _, a := range in.Actions {
		if a.Reason == "" || in.Final.Audited == nil {
			continue
		}

		r.Numbers["actions"]++
		if !slices.ContainsFunc(in.Final.Audited, func(reason string) bool { return strings.HasSuffix(reason, a.Reason) }) {
			r.fail("the audit trail lacks the %s at %v, whose reason was %q", a.Kind, round(a.From), a.Reason)
		}
	}

	return r.compared(int(r.Numbers["actions"]), true, noActions)
}
