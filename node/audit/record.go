package audit

import (
	"encoding/hex"

	"penstock/client/apitype"
	"penstock/fsm"
	"penstock/internal/calendar"
	"penstock/internal/spec"
)

// RecordOf converts a record of the state machine, for operators, the mirror file and the archive. It hides the paths of
// webhook URLs.
func RecordOf(r fsm.AuditRecord, cal calendar.Calendar) apitype.AuditRecord {
	record := RecordForAdmins(r, cal)
	for i, line := range record.Changes {
		record.Changes[i] = spec.RedactAuditedChange(line)
	}
	return record
}

// RecordForAdmins is RecordOf with the paths.
func RecordForAdmins(r fsm.AuditRecord, cal calendar.Calendar) apitype.AuditRecord {
	targets, changes := splitStored(r.Action, r.Targets)
	return apitype.AuditRecord{
		Seq:       r.Seq,
		ID:        hex.EncodeToString(r.ID[:]),
		At:        cal.Timestamp(r.At),
		Actor:     r.Actor,
		Action:    r.Action,
		Reason:    r.Reason,
		RequestID: r.RequestID,
		IDs:       targets,
		Changes:   changes,
		Open:      r.Open,
		Result:    r.Result,
		Detail:    r.Detail,
		ClosedAt:  cal.Timestamp(r.ClosedAt),
	}
}
