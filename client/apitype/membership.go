package apitype

// MemberRequest adds a known node as a nonvoter, or promotes a nonvoter.
type MemberRequest struct {
	ID       string `json:"id"`
	Suffrage string `json:"suffrage"` // nonvoter (the default) | voter
	Reason   string `json:"reason,omitempty"`
	Force    bool   `json:"force,omitempty"` // only marks the audit record as forced

	// IfRunning refuses to join a node that is not running. Without it, a removed node can be joined before it is started
	// again, which it needs because it exits unless it is a member.
	IfRunning bool `json:"if_running,omitempty"`
}

// DemoteRequest turns the voter that the path names into a nonvoter.
type DemoteRequest struct {
	Force  bool   `json:"force"` // allow a change that leaves no spare voter
	Reason string `json:"reason"`
	// The server accepts these fields of a MemberRequest, and ignores them.
	ID       string `json:"id,omitempty"`
	Suffrage string `json:"suffrage,omitempty"`
}

// MemberChanged is the response to a change of the members.
type MemberChanged struct {
	ID     string `json:"id"`
	Status string `json:"status"` // always ok

	// HistoryLost is true if a removal has given up history that no other live member has, or may have done so. That happens
	// only if the removal was forced, or the member was silent.
	HistoryLost bool `json:"history_lost,omitempty"`
	// Warning describes that loss.
	Warning string `json:"warning,omitempty"`
}

// TransferRequest hands leadership to a node, or to the best candidate if To is empty.
type TransferRequest struct {
	To     string `json:"to,omitempty"`
	Reason string `json:"reason,omitempty"`
}

// Transferred is the response to a TransferRequest.
type Transferred struct {
	Leader string `json:"leader"` // as the responding node knows it; empty during the election
	Status string `json:"status"` // always ok
}

// SnapshotTaken is the response to a request for a snapshot.
type SnapshotTaken struct {
	Status string `json:"status"` // always ok
}
