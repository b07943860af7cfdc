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
// as failed, gone or too early.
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
		if e, _ := in.emitter(a.Receiver); j.TooEarly > 0 && e.Ordered && !e.Timing.Delays() {
			r.fail("a %s for %s counts events as too early, although its range has no pending or delayed ones: %+v", a.Kind, a.Receiver, *j)
		}

		missing := slices.DeleteFunc(owedBy(in, f, a), func(event string) bool { return arrived[event] })
		if j.State == "done" && len(missing) > j.Failed+j.Gone+j.TooEarly+closedElsewhere(in, a) {
			r.fail("a %s for %s is done, but %d events have not arrived, such as %s: %+v", a.Kind, a.Receiver, len(missing), missing[0], *j)
		}
	}

	return r.compared(len(r.Numbers), true, noActions)
}

// mayFail reports whether the destination or the receiver's expressions may have rejected an event of a job.
func mayFail(in Input, f *facts, job history.Action) bool {
	e, _ := in.emitter(job.Receiver)
	selects := slices.ContainsFunc(e.Selections, func(s Selection) bool { return s.Tenants != nil || s.Types != nil || s.None })
	return selects || e.wasStrict() || rejectedSince(f, e.Name, job.From)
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

// owedBy returns the events that a job certainly had to send. A job of delivered events begins at the channel's first
// event, so its total says how far it reaches, unless it has a position.
func owedBy(in Input, f *facts, job history.Action) (owed []string) {
	e, _ := in.emitter(job.Receiver)
	due := f.due(e.Channel)
	if f.trimmed && job.Kind == history.DeliveredJob {
		return nil // it began at the oldest event that was left
	}

	for i, s := range due {
		v := f.fates[key{e.Channel, s.Source, s.ID}]
		inRange := i < job.Job.Total
		if job.Position != "" {
			inRange = s.Position == job.Position
		}

		switch {
		case v == nil || v.trait.Invalid:
		case job.Kind == history.LettersJob && slices.Contains(job.Letters, s.Position),
			job.Kind == history.DeliveredJob && inRange && e.decide(v.trait, job.From, math.MaxInt64) == sends:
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
