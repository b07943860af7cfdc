package apitype

import "time"

// DelayedEvent is a pending event that is not due yet.
type DelayedEvent struct {
	// ID identifies the event at this emitter. Operators use it to send or cancel the event.
	ID          string    `json:"id"`
	Channel     string    `json:"channel"`
	Emitter     string    `json:"emitter"`
	Position    Position  `json:"position"`
	AcceptedAt  time.Time `json:"accepted_at"`
	DueAt       time.Time `json:"due_at"`
	EventID     string    `json:"event_id"`
	EventSource string    `json:"event_source"`
	EventType   string    `json:"event_type"`
}

// DelayedPage is one page of a channel's delayed events, soonest first. A page may be short or empty even if more follow.
type DelayedPage struct {
	Events []DelayedEvent `json:"events"`
	// Next is the value of ?after= for the next page. The last page has none.
	Next string `json:"next,omitempty"`
	// Warnings on the first page name the emitters whose later events are missing, because they wait behind a backlog.
	Warnings []string `json:"warnings,omitempty"`
}

// PendingSelector chooses among pending events. Its zero value selects all.
type PendingSelector struct {
	Type string `json:"type,omitempty"` // of the event, or a prefix such as order.*
	// Since and Until limit when the event was accepted, both inclusive: a time in RFC 3339, or an age such as 2h.
	Since string `json:"since,omitempty"`
	Until string `json:"until,omitempty"`

	// Key is an order key, and EventID the id that the producer gave the event. Position tells events with the same id apart.
	// With any of them, a purge also takes invalid events and dead letters. They need feature level 2.
	Key      string   `json:"key,omitempty"`
	EventID  string   `json:"event_id,omitempty"`
	Position Position `json:"position,omitzero"`
}

// The statuses of a cancellation.
const (
	// Cancelled means that the cancellation is committed, and that no attempt will start.
	Cancelled = "cancelled"
	// TooLate means that the event is due, nearly due, or already being sent. It may arrive.
	TooLate = "too_late"
	// NotPending means that no such event waits. It was never sent, or it is already delivered, filtered, dead or cancelled.
	NotPending = "not_pending"
)

// CancelRequest names the event that a producer wants to cancel. It needs either ID or IdempotencyKey.
type CancelRequest struct {
	// Source is the event's source attribute. It defaults to the channel's source.
	Source string `json:"source,omitempty"`
	ID     string `json:"id,omitempty"`

	// IdempotencyKey is the Idempotency-Key header of the request that sent the event, which must have been its only event.
	IdempotencyKey string `json:"idempotency_key,omitempty"`
}

// CancelResult has a status for each emitter of the channel that has a delay or a deliver_at.
type CancelResult struct {
	Emitters []Cancellation `json:"emitters"`
}

// Cancellation is what a cancellation has achieved at one emitter. If several pending events have the id and it is too late
// for one of them, the status is too_late, and the others are cancelled.
type Cancellation struct {
	Emitter string `json:"emitter"`
	Status  string `json:"status"`
}

// CancelSelectedRequest cancels an emitter's selected delayed events. Each request performs one step of about two seconds.
type CancelSelectedRequest struct {
	PendingSelector
	Reason string `json:"reason,omitempty"`  // required, unless DryRun is set
	DryRun bool   `json:"dry_run,omitempty"` // only count the events
	// Cursor is the Next of the previous step, or the Start of a dry run. Send it with the same selection.
	Cursor string `json:"cursor,omitempty"`
}

// CancelSelectedResult is the result of one step. No step touches an event that was accepted after the first one.
type CancelSelectedResult struct {
	// Cancelled counts the events of this step. In a dry run, it counts those that are selected.
	Cancelled uint64 `json:"cancelled"`
	// TooLate counts the selected events that were nearly due, or already being sent.
	TooLate uint64 `json:"too_late"`
	// Next is the cursor of the next step. The last step has none.
	Next string `json:"next,omitempty"`
	// Start is the cursor that covers the same events again from the beginning, for example after a dry run.
	Start string `json:"start"`
}
