package apitype

import "encoding/json"

// Event is the event at one position.
type Event struct {
	ExplainedEvent
	// CloudEvent is the event itself, in the JSON event format. Only consumers of the channel get it.
	CloudEvent json.RawMessage `json:"event,omitempty"`
}

// Explained describes the events with one id.
type Explained struct {
	Events []ExplainedEvent `json:"events"`
	// Incomplete means that the search stopped early, so there may be more events.
	Incomplete bool `json:"incomplete,omitempty"`
}

// MaxLookupIDs limits each of the lists in a LookupRequest.
const MaxLookupIDs = 1000

// LookupRequest asks for many events and dead letters at once.
type LookupRequest struct {
	// Channel is that of the events. It is required with EventIDs.
	Channel string `json:"channel,omitempty"`
	// Emitter, unless it is empty, is the only one whose deliveries are described.
	Emitter string `json:"emitter,omitempty"`
	// EventIDs are the ids that producers gave to events.
	EventIDs []string `json:"event_ids,omitempty"`
	// Until is the SearchedBackTo of the previous response.
	Until string `json:"until,omitempty"`
	// DeadLetterIDs are the ids of dead letters in any channel.
	DeadLetterIDs []string `json:"dead_letter_ids,omitempty"`
}

// LookedUp is the response to a LookupRequest. It leaves out the ids that were not found, unless their search is incomplete.
type LookedUp struct {
	Events []EventsWithID `json:"events"`
	// SearchedBackTo is set if the scan of the log ran out of time. To look further, send it as Until with the ids that are left.
	SearchedBackTo string `json:"searched_back_to,omitempty"`
	// DeadLetters has those that are open.
	DeadLetters []LetterEmitter `json:"dead_letters"`
}

// EventsWithID has the events that share an id, with only the present state of their deliveries. A finished one is "resolved".
type EventsWithID struct {
	ID     string           `json:"id"`
	Events []ExplainedEvent `json:"events"`
	// Incomplete means that the search stopped early, so there may be more events.
	Incomplete bool `json:"incomplete,omitempty"`
}

// LetterEmitter says which emitter a dead letter belongs to.
type LetterEmitter struct {
	ID      string `json:"id"`
	Channel string `json:"channel"`
	Emitter string `json:"emitter"`
}

// ExplainedEvent is one event and its deliveries.
type ExplainedEvent struct {
	ID       string   `json:"id"`
	Source   string   `json:"source"`
	Channel  string   `json:"channel"`
	Position Position `json:"position"`

	// Seq is the event's sequence number in its channel, starting at 1.
	Seq        uint64 `json:"seq,omitempty"`
	AcceptedAt string `json:"accepted_at,omitempty"`

	// WebhookID is the webhook-id header if the event is sent on its own. A batch uses its batch id instead.
	WebhookID string `json:"webhook_id,omitempty"`
	// Readable is false once the log no longer holds the event. Its deliveries are then resolved.
	Readable   bool       `json:"readable"`
	Deliveries []Delivery `json:"deliveries"`

	// These are set while the event is readable.
	Type string `json:"type,omitempty"`
	Key  string `json:"key,omitempty"`  // the order key; only consumers see it
	Size int    `json:"size,omitempty"` // of the data, in bytes
	// TraceID is set if the event has a valid trace context. Without TraceSampled, a collector probably lacks the trace.
	TraceID      string `json:"trace_id,omitempty"`
	TraceSampled bool   `json:"trace_sampled,omitempty"`
}

// Delivery is one event at one emitter.
type Delivery struct {
	Emitter      string `json:"emitter"`
	State        string `json:"state"`
	BatchID      string `json:"compaction_id,omitempty"`
	Attempts     uint32 `json:"attempts"`
	Next         string `json:"next"` // a human-readable description of the next step
	NextAttempt  string `json:"next_attempt,omitempty"`
	Owner        string `json:"owner"`
	Epoch        uint64 `json:"epoch"`
	DeadLetterID string `json:"dead_letter_id,omitempty"`
	// StuckEvents is the size of the batch that DeadLetterID stands for while the event is pending. A replay or a discard
	// of that id acts on the whole batch.
	StuckEvents int `json:"stuck_events,omitempty"`
	// Parked is set if a pending event was rejected or ran out of retries, and blocks later events with its key.
	Parked bool `json:"parked,omitempty"`
	// Rebuilt is as in DeadLetter.
	Rebuilt bool `json:"rebuilt,omitempty"`
	// DelayedID is set while the event is not due. Operators send or cancel it by this id. NextAttempt has the time.
	DelayedID string `json:"delayed_id,omitempty"`

	WaitsFor *Blocker `json:"waits_for,omitempty"`
	// Reason says why the delivery is or was dead, poison or lost.
	Reason string `json:"reason,omitempty"`

	// FirstFailure is the time of the first failed attempt, if it is still known.
	FirstFailure string `json:"first_failure,omitempty"`
	// DeadLetteredAt is set if the delivery is or was dead or poison.
	DeadLetteredAt string `json:"dead_lettered_at,omitempty"`

	// Kind and Destination are those of the emitter now, as in Emitter.
	Kind        string `json:"kind,omitempty"`
	Destination string `json:"destination,omitempty"`
	// RecentAttempts are the latest 20 attempts and replays that are still known, successful or not, oldest first.
	// For a queue they are its receives. Attempts may count more.
	RecentAttempts []Attempt `json:"recent_attempts,omitempty"`
}

// LastAttempt returns the latest attempt that is still known, or the zero value.
func (d Delivery) LastAttempt() Attempt {
	if len(d.RecentAttempts) == 0 {
		return Attempt{}
	}
	return d.RecentAttempts[len(d.RecentAttempts)-1]
}

// ForgottenAttempts counts the attempts that RecentAttempts lacks. It is 0 for a queue, and without a Kind.
func (d Delivery) ForgottenAttempts() int {
	if d.Kind == "" || d.Kind == "queue" {
		return 0
	}
	return max(0, int(d.Attempts)-len(d.RecentAttempts))
}

// Blocker is the earlier event that blocks the order key of a pending delivery.
type Blocker struct {
	EventID    string   `json:"event_id"`
	Position   Position `json:"position"`
	Attempts   uint32   `json:"attempts"`
	LastStatus int      `json:"last_status,omitempty"`
	LastReason string   `json:"last_reason,omitempty"`
	// LastResponse is shown to consumers only, because it may quote the event.
	LastResponse string `json:"last_response,omitempty"`
	// State is parked or retrying once an attempt has failed. DeadLetterID then works for show, replay and discard.
	State        string `json:"state,omitempty"`
	DeadLetterID string `json:"dead_letter_id,omitempty"`
	// StuckEvents is the size of the batch that DeadLetterID stands for.
	StuckEvents int `json:"stuck_events,omitempty"`
}
