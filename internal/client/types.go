package client

import (
	"encoding/json"
	"time"

	"penstock/event"
	"penstock/internal/spec"
)

// SendResult is the answer to an ingest request.
type SendResult struct {
	Index      uint64      `json:"index"`
	Accepted   int         `json:"accepted"`
	Duplicates int         `json:"duplicates"`
	Poisoned   int         `json:"poisoned"`
	Conflicts  int         `json:"conflicts,omitempty"` // duplicates with other content than the first
	Events     []SentEvent `json:"events,omitempty"`    // only when asked for
}

// SentEvent is the result for one event of a request.
type SentEvent struct {
	ID          string          `json:"id"`
	Source      string          `json:"source"`
	Position    event.Position  `json:"position"`
	DuplicateOf *event.Position `json:"duplicate_of,omitempty"`
	Conflict    bool            `json:"conflict,omitempty"` // the first one has other content
	// Deduplicated is false for an id that the server made: sending it again makes another event.
	Deduplicated bool `json:"deduplicated"`
}

// Channel is a channel's spec and state.
type Channel struct {
	Name     string          `json:"name"`
	Index    uint64          `json:"index"` // where it was created
	Version  uint64          `json:"version"`
	Accepted uint64          `json:"accepted"`
	Dedup    ChannelDedup    `json:"dedup"`
	Outage   *Outage         `json:"outage,omitempty"` // nil in lists, and from older nodes
	Spec     json.RawMessage `json:"spec"`
	// RepeatWindows says, by emitter, how long its destination must remember ids.
	RepeatWindows map[string]spec.Duration `json:"repeat_windows,omitempty"`
}

// Outage tells how long an outage of a destination the limits of the answering node cover.
type Outage struct {
	OnUnresolved string           `json:"on_unresolved"`
	Log          Usage            `json:"log"`
	Backlogs     map[string]Usage `json:"backlogs"` // by emitter
}

// Usage describes one limit. CoversSeconds is nil while no events arrive.
type Usage struct {
	Bytes         uint64   `json:"bytes"`
	LimitBytes    uint64   `json:"limit_bytes"`
	CoversSeconds *float64 `json:"covers_seconds,omitempty"`
}

// ChannelDedup describes the producer ids that a channel remembers.
type ChannelDedup struct {
	Keys  uint64 `json:"keys"`
	Bytes uint64 `json:"bytes"`
	// Window is the effective dedup window. Shortened reports that it is shorter than the spec declares.
	Window    spec.Duration `json:"window"`
	Shortened bool          `json:"shortened"`
	Full      float64       `json:"full"` // used share of the channel's capacity, 0 to 1
}

// Dedup is the memory of producer ids over all channels, in bytes; Bound is 0 on a cluster without one.
type Dedup struct {
	Bytes    uint64 `json:"bytes"`
	Refusing uint64 `json:"refusing_bytes"` // the part used by channels with on_full: refuse
	Bound    uint64 `json:"bound_bytes"`
}

// Applied is the answer to a PUT of a channel.
type Applied struct {
	Name      string   `json:"name"`
	Index     uint64   `json:"index"`
	Version   uint64   `json:"version"`
	Changed   bool     `json:"changed"`
	Semantics string   `json:"semantics"`
	Warnings  []string `json:"warnings,omitempty"`
	// Set only by a dry run: the changes, and the reason if they would be refused.
	DryRun  bool          `json:"dry_run,omitempty"`
	Changes []spec.Change `json:"changes,omitempty"`
	Refused string        `json:"refused,omitempty"`
}

// Ledger counts a channel's events by delivery state (P3).
type Ledger struct {
	Channel      string      `json:"channel"`
	AppliedIndex uint64      `json:"applied_index"`
	Accepted     uint64      `json:"accepted"`
	Duplicates   uint64      `json:"duplicates"`
	Balanced     bool        `json:"balanced"`
	Emitters     []LedgerRow `json:"emitters"`
}

// LedgerRow is one emitter's balance: accepted = delivered + filtered + dead + poison + discarded + lost + pending.
type LedgerRow struct {
	Emitter   string `json:"emitter"`
	Owner     string `json:"owner"`
	Epoch     uint64 `json:"epoch"`
	Accepted  uint64 `json:"accepted"`
	Delivered uint64 `json:"delivered"`
	Filtered  uint64 `json:"filtered"`
	Dead      uint64 `json:"dead"`
	Poison    uint64 `json:"poison"`
	Discarded uint64 `json:"discarded"`
	Lost      uint64 `json:"lost"`
	Pending   uint64 `json:"pending"`
	Balanced  bool   `json:"balanced"`
	Paused    bool   `json:"paused,omitempty"`   // by an operator
	Draining  bool   `json:"draining,omitempty"` // takes no new events
	Removed   bool   `json:"removed,omitempty"`  // no longer in the spec; these are its final counts
}

// Sum is the right side of the balance.
func (r LedgerRow) Sum() uint64 {
	return r.Delivered + r.Filtered + r.Dead + r.Poison + r.Discarded + r.Lost + r.Pending
}

// Offset is a source offset.
type Offset struct {
	Source    string `json:"source"`
	Partition string `json:"partition"`
	Position  uint64 `json:"position"`
	Record    uint64 `json:"record"`
	Closed    bool   `json:"closed"`
	Hex       string `json:"hex"` // the 24 bytes
}

// Explained describes the events with one id.
type Explained struct {
	Events []ExplainedEvent `json:"events"`
	// Incomplete means that only part of the log was searched, so there may be more events.
	Incomplete bool `json:"incomplete,omitempty"`
}

// ExplainedEvent is one event and its deliveries.
type ExplainedEvent struct {
	ID         string         `json:"id"`
	Source     string         `json:"source"`
	Channel    string         `json:"channel"`
	Position   event.Position `json:"position"`
	AcceptedAt string         `json:"accepted_at,omitempty"`
	WebhookID  string         `json:"webhook_id,omitempty"`
	Readable   bool           `json:"readable"` // false once the log no longer holds it: its deliveries are resolved
	Deliveries []Delivery     `json:"deliveries"`
}

// Delivery is one event at one emitter.
type Delivery struct {
	Emitter      string `json:"emitter"`
	State        string `json:"state"`
	BatchID      string `json:"compaction_id"`
	Attempts     uint32 `json:"attempts"`
	LastAttempt  string `json:"last_attempt,omitempty"`
	LastClass    string `json:"last_class"`
	LastStatus   int    `json:"last_status"`
	LastReason   string `json:"last_reason"`
	Next         string `json:"next"`
	NextAttempt  string `json:"next_attempt,omitempty"`
	Owner        string `json:"owner"`
	Epoch        uint64 `json:"epoch"`
	DeadLetterID string `json:"dead_letter_id"`

	LastResponse string   `json:"last_response,omitempty"`
	WaitsFor     *Blocker `json:"waits_for,omitempty"`
}

// Blocker is the earlier event that blocks the order key of a pending delivery.
type Blocker struct {
	EventID      string         `json:"event_id"`
	Position     event.Position `json:"position"`
	Attempts     uint32         `json:"attempts"`
	LastStatus   int            `json:"last_status,omitempty"`
	LastReason   string         `json:"last_reason,omitempty"`
	LastResponse string         `json:"last_response,omitempty"`
	State        string         `json:"state,omitempty"` // parked or retrying, once an attempt has failed
	DeadLetterID string         `json:"dead_letter_id,omitempty"`
}

// DeadLetter is a delivery that is dead or poison.
type DeadLetter struct {
	ID             string         `json:"id"`
	Channel        string         `json:"channel"`
	Emitter        string         `json:"emitter"`
	Position       event.Position `json:"position"`
	State          string         `json:"state"`
	Class          string         `json:"class"`
	Status         int            `json:"status"`
	Attempts       uint32         `json:"attempts"`
	Reason         string         `json:"reason"`
	DeadLetteredAt string         `json:"dead_lettered_at,omitempty"`
	Owner          string         `json:"owner"`
	BatchID        string         `json:"compaction_id,omitempty"`
	Redeliveries   uint32         `json:"redeliveries,omitempty"` // replays that failed
	Events         int            `json:"events,omitempty"`       // of a parked or retrying batch
	// Set if DeadLetterFilter.Events is true and the log still has the event.
	EventID     string `json:"event_id,omitempty"`
	EventSource string `json:"event_source,omitempty"`
}

// Cluster is one node's view of the cluster.
type Cluster struct {
	ClusterID    string `json:"cluster_id"`
	Cluster      string `json:"cluster"`
	NodeID       string `json:"node_id"`
	State        string `json:"state"`
	Leader       string `json:"leader"`
	Term         uint64 `json:"term"`
	CommitIndex  uint64 `json:"commit_index"`
	AppliedIndex uint64 `json:"applied_index"`
	FirstIndex   uint64 `json:"first_index"`
	LastIndex    uint64 `json:"last_index"`
	BaseIndex    uint64 `json:"base_index"`
	Floor        uint64 `json:"floor"`
	Horizon      uint64 `json:"horizon"`
	Installs     uint64 `json:"installs"` // snapshots this node installed since it started
	Lease        bool   `json:"lease"`
	FeatureLevel uint64 `json:"feature_level,omitempty"` // 0 if the node does not report it
	// InDoubt: the node may lack entries that it acknowledged, and neither votes nor leads until it has caught up.
	InDoubt bool `json:"in_doubt"`
	// DamagedEntries counts log entries that are not repaired yet.
	DamagedEntries uint64     `json:"damaged_entries"`
	Dedup          Dedup      `json:"dedup"`
	WaitingFor     string     `json:"waiting_for,omitempty"`
	StateHash      StateHash  `json:"state_hash"`
	Hashes         []RingHash `json:"hashes"`
	Members        []Member   `json:"members"`
	// Known lists the nodes seen by gossip that are not members.
	Known []Outsider `json:"known"`
}

// Outsider is a node that can be joined, or that was removed.
type Outsider struct {
	ID        string `json:"id"`
	Raft      string `json:"raft"`
	HTTP      string `json:"http"`
	Health    string `json:"health"`
	WasMember bool   `json:"was_member"`
	Version   string `json:"version,omitempty"`
	Zone      string `json:"zone,omitempty"`
}

// StateHash is the hash of the whole state at one index.
type StateHash struct {
	Index  uint64            `json:"index"`
	Hash   string            `json:"hash"`
	Tables map[string]string `json:"tables"`
}

// RingHash is a hash taken before the first command at or past k·4096: equal k on two nodes must have an equal hash.
type RingHash struct {
	K     uint64 `json:"k"`
	Index uint64 `json:"index"`
	Hash  string `json:"hash"`
}

// Member is one node of the cluster.
type Member struct {
	ID              string `json:"id"`
	Suffrage        string `json:"suffrage"`
	VoterID         string `json:"voter_id,omitempty"`
	Replacement     string `json:"replacement,omitempty"` // the new voter id of a node that lost its disk
	Raft            string `json:"raft"`
	HTTP            string `json:"http"`
	Leader          bool   `json:"leader"`
	Reachable       bool   `json:"reachable"`
	LastIndex       uint64 `json:"last_index"`
	AppliedIndex    uint64 `json:"applied_index"`
	Lag             uint64 `json:"lag"`
	Incarnation     uint64 `json:"incarnation"`
	PayloadComplete bool   `json:"payload_complete"`
	Health          string `json:"health"`
	Version         string `json:"version,omitempty"`
	Zone            string `json:"zone,omitempty"`
	FeatureMax      uint64 `json:"feature_max,omitempty"`
}

// defaultWait is how long Follow asks a node to wait for new events.
const defaultWait = 20 * time.Second
