package apitype

import "time"

// Selector chooses failed events for a list, an export, a replay or a discard. Omitted fields match all.
type Selector struct {
	Channel string `json:"channel,omitempty"`
	Emitter string `json:"emitter,omitempty"`
	// State is dead, poison, parked or retrying. Without it, the selector matches all but retrying, although a discard
	// leaves the parked events.
	State string `json:"state,omitempty"`
	Type  string `json:"type,omitempty"`  // of the event, or a prefix such as order.*
	Error string `json:"error,omitempty"` // a status (404), a range (4xx) or a class (transient)
	Key   string `json:"key,omitempty"`   // the order key of the event; requires the consumer role

	// Fingerprint selects the dead letters of the Group with this fingerprint.
	Fingerprint string `json:"fingerprint,omitempty"`
	// Since and Until limit the time of the failure, both inclusive: a time in RFC 3339, or an age such as 2h. For a parked or
	// retrying event, that is its first failure.
	Since string `json:"since,omitempty"`
	Until string `json:"until,omitempty"`
}

// Groups has the selected events by cause, the largest group first. The counts add up to those of the ledger.
type Groups struct {
	Groups []Group `json:"groups"`
	Events uint64  `json:"events"`

	// Complete is false while the node is still fetching example responses. Repeat the request to get them.
	Complete bool `json:"complete"`
}

// Group counts the events that failed at one emitter for one cause.
type Group struct {
	Channel string `json:"channel"`
	Emitter string `json:"emitter"`
	State   string `json:"state"`
	Type    string `json:"type,omitempty"` // only that of the request's selector

	// Fingerprint identifies the combination of class, status, reason and destination response, ignoring ids and numbers
	// other than error codes. It is empty for the group that collects an emitter's rarest causes, which has no class, example
	// or selector either.
	Fingerprint string `json:"fingerprint,omitempty"`
	Class       string `json:"class,omitempty"`
	Status      int    `json:"status,omitempty"`
	Events      uint64 `json:"events"`
	// First and Last are times of failures. LastHour counts the failures in steps of two minutes, oldest first.
	First    time.Time `json:"first"`
	Last     time.Time `json:"last"`
	LastHour []uint32  `json:"last_hour"`
	// Example is the id of the newest dead letter, and Reason is its reason. Response is a response of the destination
	// to one of the group, or says why one is invalid. Only consumers see it.
	Example  string `json:"example,omitempty"`
	Reason   string `json:"reason"`
	Response string `json:"response,omitempty"`

	// Selector chooses exactly the group's events, and leaves out later failures. Send it with Events as AtMost, because an
	// older event joins the group if it fails again for this cause. It is nil for the group of the rarest causes.
	Selector *Selector `json:"selector,omitempty"`
}

// DiscardRequest discards the selected dead letters of one emitter.
type DiscardRequest struct {
	Selector
	// AtMost, if it is given, makes the request fail if it selects more events.
	AtMost uint64 `json:"at_most,omitempty"`
	Reason string `json:"reason,omitempty"` // required, except in a dry run
	DryRun bool   `json:"dry_run,omitempty"`
}

// Discarded counts events. Selected is the sum of the others, except in a dry run and for those that something else has
// resolved meanwhile.
type Discarded struct {
	Selected  uint64 `json:"selected"`
	Discarded uint64 `json:"discarded"`
	InReplay  uint64 `json:"in_replay"` // these stay

	// LeftParked counts the parked events that match a selector without a state. They stay, and are not part of Selected.
	LeftParked uint64 `json:"left_parked,omitempty"`

	// Remaining counts the events that exceeded the size or time limit of one request. Repeat the request with Until, until
	// none remain.
	Remaining uint64 `json:"remaining"`

	// Until is the time of the latest selected failure. Pass it in the next request to avoid discarding newer failures.
	// If the time is ambiguous because the clocks were set back, it has a suffix that begins with "@".
	Until    string   `json:"until,omitempty"`
	Warnings []string `json:"warnings,omitempty"`
}
