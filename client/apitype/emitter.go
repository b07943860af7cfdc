package apitype

import (
	"fmt"
	"time"
)

// The states of an Emitter. docs/reference/retries.md explains them.
const (
	EmitterOK       = "ok"
	EmitterFailing  = "failing"  // some events fail
	EmitterSlowed   = "slowed"   // the destination limits the rate
	EmitterBehind   = "behind"   // its oldest due event is older than late_after, or its backlog is full
	EmitterDropping = "dropping" // its types or filter match no event, probably by mistake
	EmitterParked   = "parked"   // order keys wait for an operator
	EmitterDown     = "down"     // every request fails
	EmitterBlocked  = "blocked"  // Penstock itself cannot make progress
	EmitterPaused   = "paused"
	EmitterHeld     = "held"    // the whole cluster is held after a restore or a recovery
	EmitterUnknown  = "unknown" // it is starting, or its owner does not respond
)

// Emitter is the status of one emitter. Values that only its owner knows are reset when the emitter moves or restarts.
type Emitter struct {
	Channel string `json:"channel"`
	Name    string `json:"name"`
	Kind    string `json:"kind"`
	// Destination is the scheme, host and port of a webhook's URL, a directory, or the name of a plugin or a queue.
	Destination string    `json:"destination,omitempty"`
	State       string    `json:"state"`
	Detail      string    `json:"detail,omitempty"` // what it waits for, unless it is ok
	Since       time.Time `json:"since,omitzero"`   // of the state, if that is known
	Ledger      LedgerRow `json:"ledger"`
	Recent      Rates     `json:"recent"`

	// OldestPending is when the oldest pending event became due, which is at its commit or at the end of its delay. Leased
	// and delayed events do not count. If the owner has not read the event yet, the time can be up to a minute early.
	OldestPending time.Time `json:"oldest_pending,omitzero"`
	// Backlog is set only in the response for one emitter.
	Backlog *Usage `json:"backlog,omitempty"`
	// ParkedKeys counts the batches that Ledger.Parked is in.
	ParkedKeys uint64 `json:"parked_keys"`
	// ResendingKeys counts those of ParkedKeys that a retry of the emitter has made due, and that have not failed again.
	ResendingKeys uint64 `json:"resending_keys,omitempty"`

	// Only the owner knows these.
	LastSuccess time.Time `json:"last_success,omitzero"`
	LastFailure *Failure  `json:"last_failure,omitempty"`
	NextAttempt time.Time `json:"next_attempt,omitzero"` // the next probe, or else the next retry
	InFlight    int       `json:"in_flight"`             // running attempts
	Retrying    int       `json:"retrying"`              // batches that wait for their next attempt
	Delayed     uint64    `json:"delayed,omitempty"`     // pending events that are not due yet
	Unread      uint64    `json:"unread,omitempty"`      // at most this many pending events may be due or delayed, because it has not read them
	Pace        float64   `json:"pace,omitempty"`        // requests per second, while rate limits slow it
	Queue       *Queue    `json:"queue,omitempty"`
}

// AwaitsRetry reports whether the emitter has pending events that may have failed, which a retry would send at once.
func (e Emitter) AwaitsRetry() bool {
	isOnlySlow := e.State == EmitterOK || e.State == EmitterBehind
	return e.Ledger.Pending > 0 && (!isOnlySlow || e.Retrying > 0 || e.ParkedKeys > 0)
}

// EmitterList has emitters by channel, and then in the order of the spec.
type EmitterList struct {
	Emitters []Emitter `json:"emitters"`
	Silent   []string  `json:"silent,omitempty"` // the nodes that did not respond
}

// EmitterDetail is one emitter with its findings.
type EmitterDetail struct {
	Emitter
	Findings []Finding `json:"findings"`
	// RecentAttempts are the latest 20 that the nodes remember, oldest first.
	RecentAttempts []Attempt `json:"recent_attempts,omitempty"`
}

// AttemptDelivered is the Result of an Attempt that has succeeded.
const AttemptDelivered = "delivered"

// AttemptLease is the Result of a queue's receive. Its Error says who has received the event, and how the lease has ended.
const AttemptLease = "lease"

// Attempt is one request to a destination, or one receive of a queue.
//
// The node that made an attempt keeps its details in memory, until it restarts or newer attempts displace them. The log and
// the dead letters record less, so an attempt that is only known from them has no Node, Took, Content, Events or Position.
type Attempt struct {
	At     time.Time `json:"at"` // its start, or its end if it has no Node
	Took   Duration  `json:"took,omitempty"`
	Result string    `json:"result"`           // delivered, lease, or the class of the failure
	Status int       `json:"status,omitempty"` // of an HTTP response
	Error  string    `json:"error,omitempty"`  // in Penstock's own words
	// Content describes the body of an HTTP response, whether or not the attempt succeeded.
	Content *ResponseContent `json:"content,omitempty"`
	// Response is the beginning of the destination's response to a failed attempt, or the target of a redirect. Only a
	// consumer of the channel gets it, and only when it asks about one event.
	Response string `json:"response,omitempty"`
	Replay   bool   `json:"replay,omitempty"`
	Node     string `json:"node,omitempty"`
	// Deferred is set for a replay that has succeeded without sending anything.
	Deferred *Deferral `json:"deferred,omitempty"`
	// Events counts the events in the request, and Position is that of the first.
	Events   int      `json:"events,omitempty"`
	Position Position `json:"position,omitzero"`
	// EventID and EventType describe the first event. They are set only among an emitter's attempts, and only while the
	// log has the event.
	EventID   string `json:"event_id,omitempty"`
	EventType string `json:"event_type,omitempty"`
}

// Deferral describes an event that a replay counts as delivered, although it waits in a queue or for its due time.
type Deferral struct {
	// Copy is the position of the copy that waits, or for a batch that of its first copy. It is absent if the event waits itself.
	Copy Position `json:"copy,omitzero"`
	// DueAt is when the event will be sent. It is absent in a queue, where the event waits for a worker.
	DueAt time.Time `json:"due_at,omitzero"`
}

// String returns "queued", or a text such as "scheduled for 2027-01-08T12:41:00Z".
func (d Deferral) String() string {
	if d.DueAt.IsZero() {
		return "queued"
	}
	return "scheduled for " + d.DueAt.UTC().Format(time.RFC3339)
}

// ResponseContent describes the body of a destination's response without quoting it.
type ResponseContent struct {
	// MediaType is a well-known type such as text/html or application/json, or else "other". It is empty if there was none.
	MediaType string `json:"media_type,omitempty"`
	Bytes     uint32 `json:"bytes"`
	// AtLeast means that the body may be longer than Bytes, because Penstock stopped reading it.
	AtLeast bool `json:"at_least,omitempty"`
}

// String returns a description such as "5120 bytes of text/html".
func (c ResponseContent) String() string {
	text := fmt.Sprint(c.Bytes, " bytes")
	if c.Bytes == 1 {
		text = "1 byte"
	}
	if c.AtLeast {
		text = "at least " + text
	}

	switch c.MediaType {
	case "":
		return text
	case "other":
		return text + " of an uncommon type"
	}
	return text + " of " + c.MediaType
}

// Queue is the owner's view of a queue. Waiting, Leased and Delayed add up to the ledger's pending events.
type Queue struct {
	Waiting     uint64    `json:"waiting"`
	Leased      uint64    `json:"leased"`
	Delayed     uint64    `json:"delayed"`
	LastReceive time.Time `json:"last_receive,omitzero"`
}

// PurgeRequest discards an emitter's pending events. With a selection, the emitter must be paused unless DryRun is set, and
// each request performs one step of about two seconds.
type PurgeRequest struct {
	PendingSelector
	Reason string `json:"reason,omitempty"`  // required, unless DryRun is set
	DryRun bool   `json:"dry_run,omitempty"` // only count the events
	// Cursor is the Next of the previous step, or the Start of a dry run. Send it with the same selection.
	Cursor string `json:"cursor,omitempty"`
}

// Purged is the result of one step of a purge. No step touches an event that was accepted after the first one.
type Purged struct {
	// Discarded counts the events of this step. In a dry run, it counts those that would be discarded.
	Discarded uint64 `json:"discarded"`
	// Kept counts the matching events that stay pending, because they share a batch with other events and that batch may
	// have been sent.
	Kept uint64 `json:"kept"`
	// InFlight counts those of Discarded that may have arrived, because their attempts didn't end while the purge waited.
	InFlight uint64 `json:"in_flight,omitempty"`
	// Next is the cursor of the next step. The last step has none.
	Next string `json:"next,omitempty"`
	// Start is the cursor that covers the same events again from the beginning, for example after a dry run.
	Start string `json:"start,omitempty"`
	// Warnings name the attempts, dead letters and jobs that may still reach the destination.
	Warnings []string `json:"warnings,omitempty"`
}

// Retried is the response to a retry of an emitter. The attempts start at once, but the response does not wait for them.
type Retried struct {
	Keys int `json:"keys"` // the order keys, parked or not, whose first event is tried again
	// Probe means that the destination counted as down, and is now probed.
	Probe bool `json:"probe"`
}

// The values of EmitterTest.SignIn.
const (
	SignInPassed = "passed"
	SignInFailed = "failed"
)

// EmitterTest is the result of sending one marked request to a webhook. For other kinds of emitters, it is the result of a
// read-only check.
type EmitterTest struct {
	OK      bool   `json:"ok"`
	Skipped bool   `json:"skipped,omitempty"` // a queue and standard output have nothing to test
	Node    string `json:"node"`              // that made the test
	// SignIn is the result of the first step of a webhook that needs a token or temporary keys: "passed" or "failed".
	// After "failed", nothing was sent, and Detail and Response are about this step.
	SignIn string `json:"sign_in,omitempty"`
	Status int    `json:"status,omitempty"` // of the webhook's response
	Detail string `json:"detail"`
	// Response is the start of a webhook's response. Only consumers see it.
	Response string   `json:"response,omitempty"`
	EventID  string   `json:"event_id,omitempty"` // of the request to a webhook
	Took     Duration `json:"took"`
}
