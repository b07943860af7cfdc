package audit

import (
	"encoding/hex"

	"penstock/client/apitype"
	"penstock/fsm"
	"penstock/internal/calendar"
)

// RecordOf converts a record of the state machine, for the API and for the mirror file.
func RecordOf(r fsm.AuditRecord, cal calendar.Calendar) apitype.AuditRecord {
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
