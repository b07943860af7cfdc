package apitype

import (
	"encoding/json"
	"time"
)

// RestoreRequest begins the restore of a deleted channel. Without an ID, it only reserves the channel's name.
type RestoreRequest struct {
	// ID names the moment of the backup, in 32 hexadecimal digits.
	ID string `json:"id,omitempty"`
	// Moment describes that moment for the audit trail.
	Moment string `json:"moment,omitempty"`

	// Spec is the channel's spec at that moment. An existing channel keeps its current spec.
	Spec json.RawMessage `json:"spec,omitempty"`
	// Total is the number of events that will follow.
	Total uint64 `json:"total,omitempty"`
	// Paused names the emitters that were paused.
	Paused []string `json:"paused,omitempty"`
	// AllowReorder lets an ordered channel take new events before the restored ones.
	AllowReorder bool   `json:"allow_reorder,omitempty"`
	Reason       string `json:"reason,omitempty"`

	// Release ends the reservation of an existing channel, which then accepts cancellations again. It cannot have an ID.
	Release bool `json:"release,omitempty"`
}

// RestoreBatch has the next events of a restore.
type RestoreBatch struct {
	ID string `json:"id"`
	// Offset is the number of events before these. The batch is ignored unless it equals RestoreProgress.Copied.
	Offset uint64          `json:"offset"`
	Events []RestoredEvent `json:"events"`
}

// RestoredEvent is an event with the emitters at which it was pending.
type RestoredEvent struct {
	Emitters []string `json:"emitters"`
	// Event is in the format of the log, as in a backup.
	Event []byte `json:"event"`
	// DelayFrom is the time from which an emitter's delay counts.
	DelayFrom time.Time `json:"delay_from"`
	// MessageID and Sent are what the workers of a queue saw.
	MessageID string    `json:"message_id"`
	Sent      time.Time `json:"sent"`
	// Stamps take the place of DelayFrom and Sent if the backup is from the same cluster.
	Stamps RestoredStamps `json:"stamps,omitzero"`
}

// RestoredStamps has the times of a RestoredEvent in nanoseconds of the cluster's time, which clock corrections don't affect.
type RestoredStamps struct {
	// History identifies the cluster that wrote the backup. Any other cluster ignores the stamps.
	History   string `json:"history"`
	DelayFrom int64  `json:"delay_from"`
	Sent      int64  `json:"sent"`
}

// RestoreProgress is the committed state of a channel's restore.
type RestoreProgress struct {
	// ID is empty until a restore has begun.
	ID     string `json:"id,omitempty"`
	Copied uint64 `json:"copied"`
	Total  uint64 `json:"total"`
	// Holds is true while the channel rejects new events with 503.
	Holds bool `json:"holds"`
	// Placeholder is true while the channel only reserves the name.
	Placeholder bool `json:"placeholder"`
}
