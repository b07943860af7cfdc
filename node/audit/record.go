package audit

import (
	"encoding/hex"

	"penstock/client/apitype"
	"penstock/fsm"
)

// RecordOf converts a record of the state machine, for the API and for the mirror file.
func RecordOf(r fsm.AuditRecord) apitype.AuditRecord {
	targets, changes := splitStored(r.Action, r.Targets)
	return apitype.AuditRecord{
		Seq: r.Seq, ID: hex.EncodeToString(r.ID[:]), At: apitype.Timestamp(r.At), Actor: r.Actor, Action: r.Action, Reason: r.Reason,
		RequestID: r.RequestID, IDs: targets, Changes: changes,
		Open: r.Open, Result: r.Result, Detail: r.Detail, ClosedAt: apitype.Timestamp(r.ClosedAt),
	}
}
