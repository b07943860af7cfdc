package apitype

import (
	"encoding/json"
	"fmt"
)

// Channel is a channel's spec and state.
type Channel struct {
	Name     string       `json:"name"`
	Index    uint64       `json:"index"` // where it was created
	Version  uint64       `json:"version"`
	Accepted uint64       `json:"accepted"`
	Dedup    ChannelDedup `json:"dedup"`
	// Spec has REDACTED in place of the literal header, field and query values of webhooks. A PUT keeps such a value.
	// Only admins get the paths of their URLs, and a PUT rejects the placeholder that others get.
	Spec json.RawMessage `json:"spec"`
	// RetryWindows says, by emitter, how long its destination must remember ids.
	RetryWindows map[string]Duration `json:"retry_windows"`
	Outage       *Outage             `json:"outage,omitempty"` // nil in lists
	// FilesInDataDir names the file emitters that write into a node's data directory. Their files are lost with that node.
	FilesInDataDir []string `json:"files_in_data_dir,omitempty"`
}

// ETag returns the channel's ETag, for use in If-Match.
func (c Channel) ETag() string { return ChannelETag(c.Index, c.Version) }

// ChannelETag returns the ETag of a channel, with its quotes. It includes the creation index, because the version of a
// recreated channel starts at 1 again.
func ChannelETag(index, version uint64) string { return fmt.Sprintf(`"%d-%d"`, index, version) }

// ChannelList has all channels, sorted by name.
type ChannelList struct {
	Channels []Channel `json:"channels"`
}

// ChannelDedup describes the producer ids that a channel remembers.
type ChannelDedup struct {
	Keys  uint64 `json:"keys"`
	Bytes uint64 `json:"bytes"`
	// Window is the effective dedup window. Shortened means that ids were dropped earlier than the spec declares.
	Window    Duration `json:"window"`
	Shortened bool     `json:"shortened"`
	Full      float64  `json:"full"` // the used fraction of the channel's quota, from 0 to 1
}

// Outage estimates how long a destination can be down before the responding node reaches its limits.
type Outage struct {
	Log         Usage            `json:"log"`
	LogMaxBytes uint64           `json:"log_max_bytes"` // wal.max_bytes, of which Log's limit is a part
	Backlogs    map[string]Usage `json:"backlogs"`      // by emitter
}

// Usage describes one limit.
type Usage struct {
	Bytes         uint64   `json:"bytes"`
	LimitBytes    uint64   `json:"limit_bytes"`
	CoversSeconds *float64 `json:"covers_seconds,omitempty"` // nil while no events arrive
}

// Applied is the response to a PUT or DELETE of a channel. A deleted channel has no Semantics and no Spec. Spec is
// redacted, as in Channel.
type Applied struct {
	Changed   bool            `json:"changed"`
	Index     uint64          `json:"index"`
	Name      string          `json:"name"`
	Semantics string          `json:"semantics,omitempty"`
	Spec      json.RawMessage `json:"spec,omitempty"`
	Version   uint64          `json:"version"`
	Warnings  []string        `json:"warnings,omitempty"`

	// Discarded counts the pending, dead and poison deliveries that were dropped with removed emitters.
	Discarded uint64 `json:"discarded,omitempty"`
	// AbortedJobs counts the unfinished jobs of removed emitters.
	AbortedJobs uint64 `json:"aborted_jobs,omitempty"`
	// RemovedSources names the sources that were removed. Their cleanup can drop a replication slot.
	RemovedSources []string `json:"removed_sources,omitempty"`
}

// MaxComparedBytes limits the total size of the specs in a CompareRequest.
const MaxComparedBytes = 16 << 20

// CompareRequest asks which of the given specs already match their channels. Each spec must include its name.
type CompareRequest struct {
	Channels []json.RawMessage `json:"channels"`
}

// UnchangedChannels has the response to a PUT, for each compared spec that would change nothing.
type UnchangedChannels struct {
	Unchanged []Applied `json:"unchanged"`
}

// ChannelPreview is the response to a dry run of a PUT. Index and Version describe the existing channel, and are 0
// for a new one.
type ChannelPreview struct {
	Changed   bool     `json:"changed"`
	Changes   []Change `json:"changes"`
	DryRun    bool     `json:"dry_run"` // always true
	Index     uint64   `json:"index,omitempty"`
	Name      string   `json:"name"`
	Rejected  string   `json:"rejected,omitempty"` // the reason, if the server would reject the change
	Semantics string   `json:"semantics"`
	Version   uint64   `json:"version,omitempty"`
	Warnings  []string `json:"warnings,omitempty"`

	// TrialFailed means that a new or changed expression fails on the channel's latest events, or that a filter reads a field
	// which none of them has. Warnings has the details. The server would still accept the change.
	TrialFailed bool `json:"trial_failed,omitempty"`
	// Untried says which new or changed expressions could not be tried, and why.
	Untried []string `json:"untried,omitempty"`
	// WouldLose counts, by emitter, the pending events that a change to at-most-once gives up, because they have had an attempt.
	WouldLose map[string]uint64 `json:"would_lose,omitempty"`
}

// Change is one field that differs between two specs. From is empty for an addition, and To for a removal. From is redacted
// like the Spec of a Channel, while To is copied from the request.
type Change struct {
	Path string          `json:"path"`
	From json.RawMessage `json:"from,omitempty"`
	To   json.RawMessage `json:"to,omitempty"`
}

// ConnectorCheck is the result of trying a channel's plugins on one node.
type ConnectorCheck struct {
	Channel  string      `json:"channel"`
	Findings []CheckStep `json:"findings"`
	Node     string      `json:"node"`
}

// CheckStep is the result of one step of a ConnectorCheck.
type CheckStep struct {
	Path    string `json:"path"` // such as emitters[orders]
	Subject string `json:"subject"`
	OK      bool   `json:"ok"`
	Detail  string `json:"detail,omitempty"`
	// Warning means that the step has not failed, but could not be tested or has shown a risk. OK is set too.
	Warning bool `json:"warning,omitempty"`
}

// PauseState is the response to a pause or resume. Either Emitter or Source is set.
type PauseState struct {
	Channel string `json:"channel"`
	Emitter string `json:"emitter,omitempty"`
	Paused  bool   `json:"paused"`
	Source  string `json:"source,omitempty"`
	// Held means that the whole cluster is held, so the emitter or source stays stopped even without a pause of its own.
	Held bool `json:"held,omitempty"`
}
