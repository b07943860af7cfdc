package history

// Trait is what a writer has put into an event to steer its way through the cluster. The zero value is an event that
// every emitter without a selection must deliver.
type Trait struct {
	Key    string `json:"key,omitempty"`    // each key belongs to one writer
	Type   string `json:"type,omitempty"`   // for an emitter's types
	Tenant string `json:"tenant,omitempty"` // for an emitter's filter
	// Invalid means that the channel accepts the event as poison. Garbled means that every filter fails on it.
	Invalid bool    `json:"invalid,omitempty"`
	Garbled bool    `json:"garbled,omitempty"`
	Trouble Trouble `json:"trouble,omitempty"`
}

// Trouble is how destinations treat one event until they are fixed. It is empty for a healthy event.
type Trouble string

// The troubles.
const (
	Rejected   Trouble = "rejected"    // 400
	Failing    Trouble = "failing"     // 500
	Hanging    Trouble = "hanging"     // no response
	Limited    Trouble = "limited"     // 429 with Retry-After, twice
	NoResponse Trouble = "no-response" // kept, but the first response is lost
	Unwritable Trouble = "unwritable"  // 422, which the emitter takes for poison
)

// Action is one request of an operator, with all its retries. It may have had its effect at any time from From to To.
type Action struct {
	Kind    ActionKind `json:"kind"`
	From    int64      `json:"from"`
	To      int64      `json:"to"` // math.MaxInt64 if the outcome is unknown
	Channel string     `json:"channel"`
	Emitter string     `json:"emitter,omitempty"`
	// Receiver gets the events of a replay or a job. It may be Emitter.
	Receiver string `json:"receiver,omitempty"`
	// Reason is unique. It is set only if the response said that the action has changed something, so the audit trail must
	// have it.
	Reason string `json:"reason,omitempty"`

	Events int  `json:"events,omitempty"` // the most that a discard or a purge drops
	Force  bool `json:"force,omitempty"`  // poison is replayed too, or in a range the invalid events
	// Until is the earliest time at which a pause may have ended.
	Until int64 `json:"until,omitempty"`
	// A purge covers the events that were committed when it counted them, by Counted, and only those of Type, with Key, or the
	// one Event ("SOURCE ID"), if one of these is set. Kept means that it has left some of them.
	Counted int64  `json:"counted,omitempty"`
	Type    string `json:"type,omitempty"`
	Key     string `json:"key,omitempty"`
	Event   string `json:"event,omitempty"`
	Kept    bool   `json:"kept,omitempty"`
	// Letters has the positions of the dead letters that were open just before a job, or that a discard by id has dropped.
	Letters []string `json:"letters,omitempty"`
	// Position is set if a job of delivered events selects only the event there.
	Position string `json:"position,omitempty"`
	Job      *Job   `json:"job,omitempty"` // as it was at the end of the run; nil if its start was not confirmed

	// IncludeCancelled means that a job has asked for discarded events too.
	IncludeCancelled bool `json:"include_cancelled,omitempty"`
	// BelowLevel2 means that a job may have started before the cluster remembered its discards.
	BelowLevel2 bool `json:"below_level_2,omitempty"`
	// DiscardedBefore is the least that the receiver had discarded when a job started.
	DiscardedBefore int `json:"discarded_before,omitempty"`
}

// ActionKind is the kind of an Action.
type ActionKind string

// The kinds of actions.
const (
	Spec         ActionKind = "spec"
	Pause        ActionKind = "pause"
	Discard      ActionKind = "discard"
	Purge        ActionKind = "purge"
	Replay       ActionKind = "replay"
	Retry        ActionKind = "retry"
	LettersJob   ActionKind = "job of dead letters"
	DeliveredJob ActionKind = "job of delivered events"
)

// Job is a replay job as the API shows it.
type Job struct {
	ID        string `json:"id"`
	State     string `json:"state"`
	Total     int    `json:"total"`
	Delivered int    `json:"delivered"`
	Failed    int    `json:"failed"`
	Skipped   int    `json:"skipped"`
	TooEarly  int    `json:"too_early"`
	Gone      int    `json:"gone"`
	Pending   int    `json:"pending"`
	Expired   int    `json:"expired,omitempty"`   // an upper bound, which Total excludes
	Discarded int    `json:"discarded,omitempty"` // a part of Skipped
}
