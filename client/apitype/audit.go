package apitype

// ReasonRequest is the body of an operation that needs nothing but a reason for the audit trail.
type ReasonRequest struct {
	Reason string `json:"reason"`
}

// AuditRecord is one operation in the audit trail. The lines of a node's mirror file have the same form.
type AuditRecord struct {
	Seq       uint64   `json:"seq"`
	ID        string   `json:"id"`
	At        string   `json:"at"`
	Actor     string   `json:"actor"`
	Action    string   `json:"action"`
	Reason    string   `json:"reason,omitempty"`
	RequestID string   `json:"request_id,omitempty"`
	IDs       []string `json:"ids,omitempty"` // the targets
	// Changes say what a channel.put or channel.restore changed, or what a connector.check contacted. Literal credentials are redacted.
	Changes  []string `json:"changes,omitempty"`
	Open     bool     `json:"open"` // the operation has no outcome yet
	Result   string   `json:"result,omitempty"`
	Detail   string   `json:"detail,omitempty"`
	ClosedAt string   `json:"closed_at,omitempty"`
}

// AuditPage is one page of the audit trail. A full page has a cursor for the next one: Next, to pass as ?after=, if the
// oldest record is listed first, or Before, to pass as ?before=, if the newest is.
type AuditPage struct {
	Next   uint64 `json:"next,omitempty"`
	Before uint64 `json:"before,omitempty"`
	// PartlyDeleted means that the trail has dropped old records, which may have matched.
	PartlyDeleted bool          `json:"partly_deleted,omitempty"`
	Records       []AuditRecord `json:"records"`
}
