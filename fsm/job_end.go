package fsm

import (
	"fmt"

	"penstock/fsm/command"
)

// A job that is cancelled or aborted starts no more attempts, but those that are running still finish and count. From feature
// level 2, the job is "stopping" until its owner reports that they have. Meanwhile no other replay may take their dead letters,
// and the audit record of the job's end stays open, so that it gets the final counts. That open record is also the only state
// of a stopping job, which therefore ends with the timeout of intents if no owner ever reports.

func (j *Job) endRecordID() [16]byte { return hashID("penstock job end 1", j.ID[:]) }

func (s *state) isStopping(j *Job) bool {
	return j.State.Final() && s.audit.open > 0 && s.audit.openIntent(j.endRecordID())
}

func (s *state) copyOf(j *Job) Job {
	c := *j
	c.Stopping = s.isStopping(j)
	return c
}

// StoppingJobs returns the jobs that have ended, but may still have attempts running.
func (m *Machine) StoppingJobs() (all []Job) {
	m.mu.RLock()
	defer m.mu.RUnlock()

	for _, j := range m.mu.jobs {
		if m.mu.isStopping(j) {
			all = append(all, m.mu.copyOf(j))
		}
	}
	return all
}

// endJob records the job's outcome in the audit trail, in the same entry, so no crash can lose it (P9). The outcome
// has a record of its own, because a job can run much longer than an intent stays open.
func (s *state) endJob(j *Job, state command.JobState, detail string) {
	j.State = state
	j.Detail = detail
	j.Ended = s.stamp
	j.Blocked = nil
	s.markDirty(j.row())
	s.restartQueue(j)

	record := &AuditRecord{
		ID:      j.endRecordID(),
		At:      s.stamp,
		Actor:   j.Actor,
		Action:  "job.end",
		Reason:  detail,
		Targets: []string{j.Name()},
	}
	if s.feature >= secondLevel {
		record.Targets = j.AuditTargets()
		record.Open = s.mayHaveAttempts(j)
	}

	if !record.Open {
		record.Result = s.auditResult(j)
		record.Detail = j.summary()
		record.ClosedAt = s.stamp
	}
	s.appendAudit(record)
}

// mayHaveAttempts reports whether the owner of a job that has just ended may still be sending some of it. That includes a
// paused emitter, whose last attempts outlast the pause.
func (s *state) mayHaveAttempts(j *Job) bool {
	target := s.emitter(j.TargetRef())
	return !j.Move && j.Next <= j.Last && target != nil && target.owner != ""
}

// jobStopped completes the audit record of a job that was stopping.
func (s *state) jobStopped(j *Job) {
	if s.isStopping(j) {
		s.closeIntent(s.audit.byID[j.endRecordID()], s.auditResult(j), j.summary())
		s.pruneAudit()
	}
}

// AuditTargets returns the targets of the audit records about a job: its id and its emitters.
func (j *Job) AuditTargets() []string {
	targets := []string{j.Name(), j.Channel + "/" + j.Emitter}
	if j.To != j.Emitter {
		targets = append(targets, j.Channel+"/"+j.To)
	}
	return targets
}

// auditResult returns the result of an ended job. From feature level 2, it is a success exactly if apitype.Job.Succeeded says
// so, which sets the exit code of --wait.
func (s *state) auditResult(j *Job) string {
	succeeded := j.State == command.JobDone && j.Failed+j.Gone+j.Expired == 0

	if s.feature >= secondLevel {
		if j.State == command.JobCancelled {
			return AuditCancelled
		}

		selectedNone := j.FromLog && j.Delivered+j.TooEarly == 0
		leftInQueue := j.Move && j.Skipped > 0
		succeeded = succeeded && !selectedNone && !leftInQueue
	}

	if succeeded {
		return AuditSuccess
	}
	return AuditFailure
}

// summary describes an ended job for the audit trail.
func (j *Job) summary() string {
	text := fmt.Sprintf("%s: %d delivered, %d failed, %d skipped, %d gone, %d pending",
		j.State, j.Delivered, j.Failed, j.Skipped, j.Gone, j.Pending())

	if j.Discarded > 0 {
		text += fmt.Sprintf(", %d of the skipped were discarded", j.Discarded)
	}
	if j.TooEarly > 0 {
		text += fmt.Sprintf(", %d too early", j.TooEarly)
	}
	if j.Expired > 0 {
		text += fmt.Sprintf(", up to %d expired", j.Expired)
	}
	return text
}
