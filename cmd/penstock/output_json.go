package main

import (
	"encoding/json"

	"penstock/client/apitype"
)

// Most commands print the API's answer with --output json. The types in this file are the exceptions: their order of
// fields, or their empty fields, differ from the API's. They stay so, because scripts may depend on the output
// (docs/reference/compatibility.md). A new command needs no type here.

// hidden removes a field of an embedded type from the output.
type hidden *struct{}

// each converts a list. A nil list stays nil, because it prints as null.
func each[A, B any](list []A, convert func(A) B) []B {
	if list == nil {
		return nil
	}
	out := make([]B, len(list))
	for i := range list {
		out[i] = convert(list[i])
	}
	return out
}

type channelJSON struct {
	Name           string                      `json:"name"`
	Index          uint64                      `json:"index"`
	Version        uint64                      `json:"version"`
	Accepted       uint64                      `json:"accepted"`
	Dedup          apitype.ChannelDedup        `json:"dedup"`
	Outage         *apitype.Outage             `json:"outage,omitempty"`
	Spec           json.RawMessage             `json:"spec"`
	RepeatWindows  map[string]apitype.Duration `json:"repeat_windows,omitempty"`
	FilesInDataDir []string                    `json:"files_in_data_dir,omitempty"`
	Sources        []apitype.Source            `json:"sources,omitempty"`
}

func channelJSONOf(c apitype.Channel) channelJSON {
	return channelJSON{c.Name, c.Index, c.Version, c.Accepted, c.Dedup, c.Outage, c.Spec, c.RepeatWindows, c.FilesInDataDir, nil}
}

type appliedJSON struct {
	Name      string           `json:"name"`
	Index     uint64           `json:"index"`
	Version   uint64           `json:"version"`
	Changed   bool             `json:"changed"`
	Semantics string           `json:"semantics"`
	Warnings  []string         `json:"warnings,omitempty"`
	DryRun    bool             `json:"dry_run,omitempty"`
	Changes   []apitype.Change `json:"changes,omitempty"`
	Refused   string           `json:"refused,omitempty"`
}

func appliedJSONOf(a apitype.Applied) appliedJSON {
	return appliedJSON{Name: a.Name, Index: a.Index, Version: a.Version, Changed: a.Changed, Semantics: a.Semantics, Warnings: a.Warnings}
}

func previewJSONOf(p apitype.ChannelPreview) appliedJSON {
	return appliedJSON{p.Name, p.Index, p.Version, p.Changed, p.Semantics, p.Warnings, p.DryRun, p.Changes, p.Refused}
}

func checkJSONOf(c apitype.ConnectorCheck) any {
	return struct {
		Channel  string              `json:"channel"`
		Node     string              `json:"node"`
		Findings []apitype.CheckStep `json:"findings"`
	}{c.Channel, c.Node, c.Findings}
}

func explainedJSONOf(x apitype.Explained) any {
	return struct {
		Events     []any `json:"events"`
		Incomplete bool  `json:"incomplete,omitempty"`
	}{each(x.Events, eventJSONOf), x.Incomplete}
}

func eventJSONOf(e apitype.ExplainedEvent) any {
	return struct {
		apitype.ExplainedEvent
		Deliveries []deliveryJSON `json:"deliveries"`
	}{e, each(e.Deliveries, func(d apitype.Delivery) deliveryJSON { return deliveryJSON(d) })}
}

type deliveryJSON struct {
	Emitter      string           `json:"emitter"`
	State        string           `json:"state"`
	BatchID      string           `json:"compaction_id"`
	Attempts     uint32           `json:"attempts"`
	LastAttempt  string           `json:"last_attempt,omitempty"`
	LastClass    string           `json:"last_class"`
	LastStatus   int              `json:"last_status"`
	LastReason   string           `json:"last_reason"`
	Next         string           `json:"next"`
	NextAttempt  string           `json:"next_attempt,omitempty"`
	Owner        string           `json:"owner"`
	Epoch        uint64           `json:"epoch"`
	DeadLetterID string           `json:"dead_letter_id"`
	LastResponse string           `json:"last_response,omitempty"`
	WaitsFor     *apitype.Blocker `json:"waits_for,omitempty"`

	FirstFailure   string            `json:"first_failure,omitempty"`
	Failures       []apitype.Failure `json:"failures,omitempty"`
	DeadLetteredAt string            `json:"dead_lettered_at,omitempty"`
}

type letterJSON struct {
	ID             string            `json:"id"`
	Channel        string            `json:"channel"`
	Emitter        string            `json:"emitter"`
	Position       apitype.Position  `json:"position"`
	State          string            `json:"state"`
	Class          string            `json:"class"`
	Status         int               `json:"status"`
	Attempts       uint32            `json:"attempts"`
	Reason         string            `json:"reason"`
	DeadLetteredAt string            `json:"dead_lettered_at,omitempty"`
	Owner          string            `json:"owner"`
	Epoch          uint64            `json:"-"`
	BatchID        string            `json:"compaction_id,omitempty"`
	Redeliveries   uint32            `json:"redeliveries,omitempty"`
	MaxRetries     int               `json:"-"`
	InReplay       bool              `json:"-"`
	Events         int               `json:"events,omitempty"`
	Fingerprint    string            `json:"fingerprint,omitempty"`
	EventID        string            `json:"event_id,omitempty"`
	EventSource    string            `json:"event_source,omitempty"`
	EventType      string            `json:"event_type,omitempty"`
	Cause          string            `json:"-"`
	Failures       []apitype.Failure `json:"-"`
}

func letterJSONOf(d apitype.DeadLetter) letterJSON { return letterJSON(d) }

type recordJSON struct {
	Seq       uint64   `json:"seq"`
	ID        string   `json:"id"`
	At        string   `json:"at"`
	Actor     string   `json:"actor"`
	Action    string   `json:"action"`
	Reason    string   `json:"reason"`
	RequestID string   `json:"request_id"`
	IDs       []string `json:"ids"`
	Changes   []string `json:"changes,omitempty"`
	Open      bool     `json:"open"`
	Result    string   `json:"result"`
	Detail    string   `json:"detail"`
	ClosedAt  string   `json:"closed_at"`
}

func recordJSONOf(r apitype.AuditRecord) recordJSON { return recordJSON(r) }

func jobPreviewJSONOf(p apitype.JobPreview) any {
	return struct {
		apitype.JobPreview
		DryRun hidden `json:"dry_run,omitempty"`
	}{JobPreview: p}
}

func clusterJSONOf(c apitype.Cluster) any {
	type clusterJSON struct {
		apitype.Cluster
		Members []any `json:"members"`
		Known   []any `json:"known"`
	}
	out := clusterJSON{c, each(c.Members, memberJSONOf), each(c.Known, outsiderJSONOf)}
	if c.FeatureLevel > 0 {
		return out
	}
	return struct {
		clusterJSON
		FeatureLevel hidden `json:"feature_level,omitempty"`
	}{clusterJSON: out}
}

func memberJSONOf(m apitype.Member) any {
	m.FeatureMin = 0
	return m
}

func outsiderJSONOf(o apitype.Outsider) any {
	o.FeatureMin, o.FeatureMax = 0, 0
	return o
}
