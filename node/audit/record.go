package audit

import (
	"encoding/hex"
	"time"

	"penstock/fsm"
)

// Record is the JSON form of an audit record, in the API and in the mirror file.
type Record struct {
	Seq       uint64   `json:"seq"`
	ID        string   `json:"id"`
	At        string   `json:"at"`
	Actor     string   `json:"actor"`
	Action    string   `json:"action"`
	Reason    string   `json:"reason,omitempty"`
	RequestID string   `json:"request_id,omitempty"`
	IDs       []string `json:"ids,omitempty"`
	Open      bool     `json:"open"`
	Result    string   `json:"result,omitempty"`
	Detail    string   `json:"detail,omitempty"`
	ClosedAt  string   `json:"closed_at,omitempty"`
}

// RecordOf converts a record of the state machine.
func RecordOf(r fsm.AuditRecord) Record {
	return Record{
		Seq: r.Seq, ID: hex.EncodeToString(r.ID[:]), At: stamp(r.At), Actor: r.Actor, Action: r.Action, Reason: r.Reason,
		RequestID: r.RequestID, IDs: r.Targets, Open: r.Open, Result: r.Result, Detail: r.Detail, ClosedAt: stamp(r.ClosedAt),
	}
}

func stamp(ns int64) string {
	if ns == 0 {
		return ""
	}
	return time.Unix(0, ns).UTC().Format(time.RFC3339Nano)
}
