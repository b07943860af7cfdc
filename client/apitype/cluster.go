package apitype

import "time"

// Cluster is one node's view of the cluster.
type Cluster struct {
	ClusterID string `json:"cluster_id"`
	Cluster   string `json:"cluster"` // the name
	NodeID    string `json:"node_id"`
	State     string `json:"state"`
	Leader    string `json:"leader"`
	Term      uint64 `json:"term"`

	CommitIndex  uint64 `json:"commit_index"`
	AppliedIndex uint64 `json:"applied_index"`
	FirstIndex   uint64 `json:"first_index"`
	LastIndex    uint64 `json:"last_index"`
	BaseIndex    uint64 `json:"base_index"`
	Floor        uint64 `json:"floor"`
	Horizon      uint64 `json:"horizon"`

	Installs     uint64 `json:"installs"` // snapshots that this node has installed since it started
	Lease        bool   `json:"lease"`
	FeatureLevel uint64 `json:"feature_level"`
	// Held means that the cluster accepts and sends no events, because it has not been resumed since a restore or a recovery.
	Held bool `json:"held,omitempty"`
	// InDoubt means that this node may lack acknowledged entries. It does not vote or lead until it has caught up.
	InDoubt bool `json:"in_doubt"`
	// DamagedEntries counts the entries of this node's log that await repair.
	DamagedEntries uint64 `json:"damaged_entries"`

	Dedup      Dedup      `json:"dedup"`
	WaitingFor string     `json:"waiting_for,omitempty"`
	StateHash  StateHash  `json:"state_hash"`
	Hashes     []RingHash `json:"hashes"`
	Members    []Member   `json:"members"`
	// Known lists the nodes seen in gossip that are not members.
	Known []Outsider `json:"known"`
}

// Member returns the member with the given id, if there is one.
func (c Cluster) Member(id string) (Member, bool) {
	for _, m := range c.Members {
		if m.ID == id {
			return m, true
		}
	}
	return Member{}, false
}

// StateHash is the hash of the state at Index. Nodes at the same index have the same hash.
type StateHash struct {
	Index uint64 `json:"index"`
	Hash  string `json:"hash"`
}

// RingHash is taken before the first command at or after index K*4096, so nodes can be compared under load.
type RingHash struct {
	K     uint64 `json:"k"`
	Index uint64 `json:"index"`
	Hash  string `json:"hash"`
}

// MemberList has the members of the cluster, as one node sees them.
type MemberList struct {
	Members []Member `json:"members"`
}

// Member is one node of the cluster.
type Member struct {
	ID          string `json:"id"`
	Suffrage    string `json:"suffrage"`
	VoterID     string `json:"voter_id,omitempty"`
	Replacement string `json:"replacement,omitempty"` // the new voter id of a node that lost its disk
	Raft        string `json:"raft"`
	HTTP        string `json:"http"`
	Leader      bool   `json:"leader"`
	Reachable   bool   `json:"reachable"`

	LastIndex       uint64 `json:"last_index"`
	AppliedIndex    uint64 `json:"applied_index"`
	Lag             uint64 `json:"lag"` // entries behind the responding node
	Incarnation     uint64 `json:"incarnation"`
	PayloadComplete bool   `json:"payload_complete"`
	Health          string `json:"health"`

	// HistoryFrom is roughly when the oldest event in this member's log was accepted, among those within retention.keep.
	// It is absent if the member has no such event, or has not reported its status.
	HistoryFrom time.Time `json:"history_from,omitzero"`
	// SoleHistoryUntil is present if this member is reachable, and has history that no other reachable member has. It is
	// roughly when that history expires. The member's removal waits until another has copied it, but erasing its disk
	// loses it for search and replay.
	SoleHistoryUntil time.Time `json:"sole_history_until,omitzero"`

	NodeMeta
}

// Outsider is a node that can be joined, or that was removed.
type Outsider struct {
	ID        string `json:"id"`
	Raft      string `json:"raft"`
	HTTP      string `json:"http"`
	Health    string `json:"health"`
	WasMember bool   `json:"was_member"`
	NodeMeta
}

// NodeMeta is a node's description of itself. It is empty until the node has been seen in gossip.
type NodeMeta struct {
	Version    string `json:"version,omitempty"`
	FeatureMin uint64 `json:"feature_min,omitempty"`
	FeatureMax uint64 `json:"feature_max,omitempty"`
}

// Dedup describes the memory used for producer ids across all channels, in bytes. It is the same on every node at the same
// index.
type Dedup struct {
	Bytes     uint64 `json:"bytes"`
	Rejecting uint64 `json:"rejecting_bytes"` // the part used by channels with on_full: reject
	Bound     uint64 `json:"bound_bytes"`     // 0 until every member supports the bound
}

// DedupRequest changes Dedup.Bound.
type DedupRequest struct {
	Bound Size `json:"bound"`
}

// Health is the response of /healthz and /readyz.
type Health struct {
	NodeID string `json:"node_id"`
	Status string `json:"status"` // ok | ready
}

// Resumed is the result of ending the hold after a restore or a recovery.
type Resumed struct {
	// WasHeld is false if there was no hold, so that nothing has changed.
	WasHeld bool `json:"was_held"`
}
