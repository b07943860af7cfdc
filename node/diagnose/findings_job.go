package diagnose

import (
	"cmp"
	"slices"
	"time"

	"penstock/client/apitype"
	"penstock/fsm"
	"penstock/fsm/command"
	"penstock/internal/humanize"
)

// jobStuckAfter is how long a job may make no progress, in addition to the wait that its rate requires. It is longer than a
// failover.
const jobStuckAfter = time.Minute

// jobFinding reports a job that makes no progress. others are the emitter's findings so far.
func (v *view) jobFinding(e *emitter, others []apitype.Finding) (apitype.Finding, bool) {
	if e.Ledger.Held { // The hold has a finding of its own.
		return apitype.Finding{}, false
	}
	if e.job.Move {
		return v.moveFinding(e)
	}

	// Whatever stops the whole emitter stops its replays too, and is reported already.
	explained := v.cluster.Leader == "" || e.State == apitype.EmitterUnknown || slices.ContainsFunc(others, stopsEmitter)
	if e.job.State != command.JobRunning || explained {
		return apitype.Finding{}, false
	}
	return v.replayFinding(e)
}

func stopsEmitter(f apitype.Finding) bool {
	return emitterBlocked.is(f) || emitterDown.is(f) || credentialsRejected.is(f) || emitterPaused.is(f)
}

// replayFinding reports a running replay job whose cursor has not moved. The state has no time for that, so each node counts
// from its own first observation.
func (v *view) replayFinding(e *emitter) (apitype.Finding, bool) {
	j, since := &e.job, e.progress.jobMoved
	if v.now.Sub(since) < v.longestStep(e) {
		return apitype.Finding{}, false
	}

	f := apitype.Finding{
		Title:       "The replay to " + e.String() + " is stuck with " + humanize.Count(j.Pending(), "event"),
		Since:       since.UTC(),
		Consequence: "The rest of the replay waits, and no other job can use this emitter.",
		Command:     "penstock job show " + j.Name(),
	}

	switch {
	case e.Ledger.Paused:
		f.Cause = "The emitter is paused"
		f.Remedy = "Resume the emitter, or cancel the job."
	case e.status.NotMade != "":
		f.Cause = capitalize(e.status.NotMade, e.Name)
		f.Remedy = "Fix the cause, and the job will continue automatically."
	case e.LastFailure != nil && e.status.LastFailure.At.After(since.Add(-readInterval)):
		f.Cause = lastFailure(e)
		f.Remedy = "Fix the destination, or cancel the job."
	default:
		f.Cause = "The job is probably unable to read its events or to commit its progress"
		f.Remedy = "Check that all nodes are reachable, because one of them may have the only copy of the events. " +
			"The log of the emitter's owner has any error."
	}
	return jobStuck.of(apitype.Warning, f), true
}

// longestStep returns how long the cursor of a healthy replay job may stand still. It passes a batch only when that is finished,
// and the batches that are sent side by side share the rates of the job and of the emitter.
func (v *view) longestStep(e *emitter) time.Duration {
	j := &e.job
	batches := uint64(max(e.declared.Concurrency/2, 1))
	events := min(batches*v.batchSize(j), j.Pending())

	forJobRate := time.Duration(events) * time.Duration(j.Interval)
	forEmitterRate := time.Duration(batches) * e.declared.Rate.Interval()
	return max(jobStuckAfter, e.declared.AttemptTimeout().Duration()) + forJobRate + forEmitterRate
}

// batchSize returns the number of events that the job's next batch may have. Dead letters keep their original batch, which is
// larger than the job's own if batch.events was lowered since.
func (v *view) batchSize(j *fsm.Job) uint64 {
	size := max(j.BatchEvents, 1)
	if !j.Resolves() || j.Interval == 0 {
		return size
	}

	before := fsm.LetterCursor{ChannelIndex: j.ChannelIndex, EmitterIndex: j.EmitterIndex, Seq: j.Next - 1}
	next, _, _ := v.deps.Machine.FailedDeliveryPage(fsm.LetterQuery{Channel: j.Channel, Emitter: j.Emitter, After: before, Limit: 1})
	if len(next) == 0 {
		return size
	}
	return max(size, uint64(len(v.deps.Machine.BatchLetters(j.EmitterRef, next[0].Seq))))
}

// moveFinding reports a move task that makes no progress. A paused one counts too, because it keeps events from the workers.
func (v *view) moveFinding(e *emitter) (apitype.Finding, bool) {
	j := &e.job
	if v.now.Sub(time.Unix(0, j.Progressed)) < jobStuckAfter+time.Duration(j.Interval) {
		return apitype.Finding{}, false
	}

	f := apitype.Finding{
		Title:       "The move task of " + e.String() + " is stuck with " + humanize.Count(j.Pending(), "event"),
		Since:       time.Unix(0, j.Progressed).UTC(),
		Consequence: "The events stay in this queue, and its workers do not get them.",
		Command:     "penstock job show " + j.Name(),
	}

	switch {
	case j.State == command.JobPaused:
		f.Cause = "The task is paused"
		f.Remedy = "Resume the task, or cancel it."
	case e.Ledger.Paused:
		f.Cause = "The queue is paused"
		f.Remedy = "Resume the queue, or cancel the task."
	default:
		f.Cause = "The copies cannot be added to " + cmp.Or(j.Destination, "a source queue") + ", which is probably full"
		f.Remedy = "Let workers empty that queue, or cancel the task. The log of this queue's owner has the error."
	}
	return jobStuck.of(apitype.Warning, f), true
}
