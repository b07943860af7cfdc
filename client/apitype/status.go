package apitype

import "time"

// Status describes the health of the whole cluster.
type Status struct {
	Cluster string    `json:"cluster"` // the name
	NodeID  string    `json:"node_id"` // of the node that responds
	At      time.Time `json:"at"`      // the current time according to Penstock

	// Headline is the status in one sentence, and Summary adds the state of the nodes and the ledgers. If there is a
	// critical finding, Summary counts the findings instead.
	Headline string `json:"headline"`
	Summary  string `json:"summary"`

	// Findings lists up to 100 findings, most urgent first. MoreFindings counts the rest.
	Findings     []Finding `json:"findings"`
	MoreFindings int       `json:"more_findings,omitempty"`
	Nodes        []Node    `json:"nodes"`
	Totals       Totals    `json:"totals"`
	Backup       Backup    `json:"backup"`

	// These lists are limited to ?top= items, starting with those that have problems and then the busiest. Totals has the
	// full counts.
	Channels []ChannelRate   `json:"channels"`
	Emitters []Emitter       `json:"emitters"`
	Sources  []ChannelSource `json:"sources"`

	// Rejections lists up to ?top= counts of recently rejected requests, starting with those of authorized producers.
	// MoreRejections is the number of counts that are left out.
	Rejections     []Rejections `json:"rejections,omitempty"`
	MoreRejections int          `json:"more_rejections,omitempty"`

	// DroppedParameters lists up to ?top= channels whose webhooks had query parameters that inbound.query doesn't name.
	DroppedParameters []DroppedParameters `json:"dropped_parameters,omitempty"`
}

// DroppedParameters names up to 16 query parameters that a channel has dropped from verified webhooks within the last day.
type DroppedParameters struct {
	Channel string `json:"channel"`
	// Names has "(other)" for a name that is unusual or came without a value, because it may be a secret itself.
	Names []string `json:"names"`
}

// Rejections counts the requests that a channel has rejected for one reason, the latest of them within the last hour.
// A node starts a new count after 15 minutes without such a request.
type Rejections struct {
	Channel  string  `json:"channel"`
	Reason   string  `json:"reason"`   // such as too-large; new reasons may be added
	Requests uint64  `json:"requests"` // each may have had many events
	Seconds  float64 `json:"seconds"`  // since the first of them
}

// The severities of findings.
const (
	Critical = "critical" // events are late, lost or rejected, or one more fault stops the cluster
	Warning  = "warning"
)

// Finding is a problem that needs an operator's attention. Its texts are meant for people, and may change between releases.
// They quote other systems only if the caller is a consumer of the channel.
type Finding struct {
	Kind     string `json:"kind"` // may change between releases; docs/operate/runbook.md has a section for each
	Severity string `json:"severity"`
	Title    string `json:"title"` // without a full stop
	// Cause is empty if the title says it all.
	Cause       string    `json:"cause,omitempty"`
	Consequence string    `json:"consequence"`
	Remedy      string    `json:"remedy"`
	Command     string    `json:"command,omitempty"` // a suggested command to run next
	Since       time.Time `json:"since,omitzero"`

	// These identify what the finding is about, where applicable.
	Channel string `json:"channel,omitempty"`
	Emitter string `json:"emitter,omitempty"`
	Source  string `json:"source,omitempty"`
	Node    string `json:"node,omitempty"`
	// Event is one of the affected events. If an order key is blocked, it is the event that blocks it.
	Event *FindingEvent `json:"event,omitempty"`
}

// FindingEvent identifies an event in the channel of a finding.
type FindingEvent struct {
	Position Position `json:"position"`
	ID       string   `json:"id,omitempty"`
	Key      string   `json:"key,omitempty"` // its order key, shown only to consumers of the channel
}

// Backup describes the backups of the nodes that responded.
type Backup struct {
	// Newest is the time of the newest backup, and Node has taken it. Both are absent without one.
	Newest time.Time `json:"newest,omitzero"`
	Node   string    `json:"node,omitempty"`
	// Continuous is absent if no node has backup.s3.
	Continuous *ContinuousBackup `json:"continuous,omitempty"`
}

// ContinuousBackup says how much would be lost if all disks were lost now.
type ContinuousBackup struct {
	// Saved is the newest moment that the bucket can restore, and SavedIndex its log index. Both are absent if no backup
	// is known there, so that everything would be lost.
	Saved      time.Time `json:"saved,omitzero"`
	SavedIndex uint64    `json:"saved_index,omitempty"`
	// UnsavedSince is the time of the oldest change after that moment, and absent without one.
	UnsavedSince time.Time `json:"unsaved_since,omitzero"`
	LogEvery     Duration  `json:"log_every"`
}

// BackupStarted confirms the request for a full backup to the bucket.
type BackupStarted struct {
	// Destination is the bucket and the prefix, as s3://BUCKET/PREFIX.
	Destination string `json:"destination"`
}

// Node is one member, as the responding node sees it.
type Node struct {
	ID     string `json:"id"`
	Voter  bool   `json:"voter"`
	Leader bool   `json:"leader"`
	State  string `json:"state"`            // ready | not ready | silent
	Reason string `json:"reason,omitempty"` // unless it is ready
	Owns   int    `json:"owns"`             // emitters
	// LagSeconds is how far the node is behind the leader. It is absent if the node is silent, or there is no leader.
	LagSeconds *float64 `json:"lag_seconds,omitempty"`
	// Slow means that the leader keeps work away from the node, because of its disk or its lag.
	Slow bool `json:"slow,omitempty"`
	// Resources is absent if the node is silent.
	Resources *Resources `json:"resources,omitempty"`
}

// Resources are the figures of one node's log, disk and certificates.
type Resources struct {
	LogBytes      uint64  `json:"log_bytes"`                 // of the log's segment files
	LogLimitBytes uint64  `json:"log_limit_bytes"`           // wal.max_bytes, or its default for this disk
	DiskFreeBytes *uint64 `json:"disk_free_bytes,omitempty"` // absent if it is unknown
	// FsyncSeconds is the median duration of the node's recent fsyncs. It is absent if there were too few.
	FsyncSeconds float64       `json:"fsync_seconds,omitempty"`
	Certificates []Certificate `json:"certificates,omitempty"` // none without TLS
}

// Certificate is a certificate that a node uses.
type Certificate struct {
	Name    string    `json:"name"` // node | http | ca
	Expires time.Time `json:"expires"`
}

// The states of a Node. A silent node did not respond, so the Status lacks any information that only that node has.
const (
	NodeReady    = "ready"
	NodeNotReady = "not ready"
	NodeSilent   = "silent"
)

// Totals are sums over all channels and emitters.
type Totals struct {
	Channels int `json:"channels"`
	Emitters int `json:"emitters"`
	Sources  int `json:"sources"`
	// Accepted counts events. The other counts are of deliveries, as in the ledger.
	Accepted uint64 `json:"accepted"`
	Pending  uint64 `json:"pending"`
	Parked   uint64 `json:"parked"`
	Dead     uint64 `json:"dead"`
	Poison   uint64 `json:"poison"`
	Balanced bool   `json:"balanced"`
	Recent   Rates  `json:"recent"`
}

// Rates describe a span of time. Where a field is named Recent, that is the last 15 seconds.
type Rates struct {
	// Unknown means that the responding node has no recent measurement, because it has just started or has lost its majority.
	// The rates per second are then 0, although events may be flowing.
	Unknown bool `json:"unknown,omitempty"`

	// These are per second. Failed counts the deliveries that became dead letters or poison, or were lost.
	Accepted  float64 `json:"accepted"`
	Delivered float64 `json:"delivered"`
	Failed    float64 `json:"failed"`

	// These are the highest values that were seen.
	Pending       float64 `json:"pending"`
	OldestSeconds float64 `json:"oldest_seconds"` // the age of the oldest pending event

	// These measure the time from accepting an event to delivering it, and are absent if there was no delivery. P99Seconds
	// is an upper bound for the 99th percentile.
	MeanSeconds float64 `json:"mean_seconds,omitempty"`
	P99Seconds  float64 `json:"p99_seconds,omitempty"`

	// FailedAttempts is per second, and includes those that are retried. ResponseSeconds is the mean duration of an
	// attempt, and is absent without one.
	FailedAttempts  float64 `json:"failed_attempts,omitempty"`
	ResponseSeconds float64 `json:"response_seconds,omitempty"`
}

// ChannelRate says how busy a channel is.
type ChannelRate struct {
	Name     string `json:"name"`
	Accepted uint64 `json:"accepted"`
	Emitters int    `json:"emitters"`
	Sources  int    `json:"sources"`
	Inbound  bool   `json:"inbound"` // it takes signed webhooks
	Recent   Rates  `json:"recent"`
}

// ChannelSource is a Source in a list of several channels.
type ChannelSource struct {
	Channel string `json:"channel"`
	Source
}

// History lists the rates of the cluster, a channel or an emitter, oldest first. A step has no point if none of the
// responding nodes has data for it.
type History struct {
	From   time.Time `json:"from"`
	To     time.Time `json:"to"`
	Step   Duration  `json:"step"`
	Points []Point   `json:"points"`
	// AcceptedEvents and RejectedRequests are totals from From to To, without the gaps.
	AcceptedEvents   uint64 `json:"accepted_events,omitempty"`
	RejectedRequests uint64 `json:"rejected_requests,omitempty"`
	// Silent names the nodes that did not respond. The times of their emitters are missing.
	Silent []string `json:"silent,omitempty"`
}

// Point describes the step that begins at At. Its rates are averages over the whole step, in which a time that no node has
// watched counts as idle.
type Point struct {
	At time.Time `json:"at"`
	Rates
	// Rejected is the number of rejected requests per second. Only a channel's history counts them.
	Rejected float64 `json:"rejected,omitempty"`
}
