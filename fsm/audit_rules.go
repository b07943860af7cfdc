package fsm

import (
	"fmt"
	"slices"

	"penstock/fsm/command"
)

// applyIntent records an intent. It is idempotent, because the proposer may retry.
func (s *state) applyIntent(c command.AuditIntent) command.PlainResult {
	switch {
	case c.ID == [16]byte{} || len(c.Targets) > maxTargets:
		return command.PlainResult{Status: command.Malformed, Message: fmt.Sprintf("an intent needs an id and at most %d targets", maxTargets)}
	case s.audit.byID[c.ID] != nil:
		return command.PlainResult{Status: command.OK}
	case s.audit.open >= MaxOpenIntents:
		return command.PlainResult{Status: command.TooMany, Message: fmt.Sprintf("%d intents have no outcome yet", s.audit.open)}
	}

	s.appendAudit(&AuditRecord{
		ID:        c.ID,
		At:        s.stamp,
		Actor:     c.Actor,
		Action:    c.Action,
		Reason:    c.Reason,
		RequestID: c.RequestID,
		Targets:   slices.Clone(c.Targets),
		Open:      true,
	})
	return command.PlainResult{Status: command.OK}
}

// appendAudit gives a record the next number and adds it to the trail.
func (s *state) appendAudit(r *AuditRecord) {
	r.Seq = 1
	if n := len(s.audit.records); n > 0 {
		r.Seq = s.audit.records[n-1].Seq + 1
	}

	s.audit.add(r)
	s.markDirty(auditRow(r.Seq))
	s.pruneAudit()
}

// applyAuditOutcome closes an intent. The first outcome wins.
func (s *state) applyAuditOutcome(c command.AuditOutcome) command.PlainResult {
	r := s.audit.byID[c.ID]
	switch {
	case !slices.Contains([]string{AuditSuccess, AuditFailure, AuditRejected, AuditTimeout, AuditUnknown}, c.Result):
		return command.PlainResult{Status: command.Malformed, Message: fmt.Sprintf("result %q", c.Result)}
	case r == nil:
		return command.PlainResult{Status: command.NoSuchIntent, Message: "no such intent"}
	case !r.Open && r.Result == c.Result:
		return command.PlainResult{Status: command.OK}
	case !r.Open:
		return command.PlainResult{Status: command.AlreadyClosed, Message: "the intent is closed as " + r.Result}
	}

	s.closeIntent(r, c.Result, c.Detail)
	s.pruneAudit()
	return command.PlainResult{Status: command.OK}
}

func (s *state) closeIntent(r *AuditRecord, result, detail string) {
	s.audit.bytes -= r.Size()
	r.Open = false
	r.Result = result
	r.Detail = detail
	r.ClosedAt = s.stamp
	s.audit.bytes += r.Size()

	s.audit.open--
	s.markDirty(auditRow(r.Seq))
}

// abandonIntent closes the intent of an interrupted action as unknown (I9).
func (s *state) abandonIntent(id [16]byte, why string) {
	if r := s.audit.byID[id]; r != nil && r.Open {
		s.closeIntent(r, AuditUnknown, why)
	}
}

// expireIntents closes intents older than intentTimeout, whose proposers are presumed gone.
func (s *state) expireIntents() {
	if s.audit.open == 0 {
		return
	}

	for _, r := range s.audit.records {
		if r.Open && s.stamp-r.At >= intentTimeout {
			s.closeIntent(r, AuditUnknown, "no outcome was reported in time")
		}
	}

	s.pruneAudit()
}

// pruneAudit drops the oldest closed records over the limits. It keeps the newest for the numbering.
func (s *state) pruneAudit() {
	a := &s.audit
	extra := len(a.records) - MaxAuditRecords
	if extra <= 0 && a.bytes <= MaxAuditBytes {
		return
	}

	last := a.records[len(a.records)-1]
	a.records = slices.DeleteFunc(a.records, func(r *AuditRecord) bool {
		if r.Open || r == last || (extra <= 0 && a.bytes <= MaxAuditBytes) {
			return false
		}

		extra--
		a.bytes -= r.Size()
		delete(a.byID, r.ID)
		s.markDirty(auditRow(r.Seq))
		return true
	})
}
