package apitype

// DeadLetter is a delivery that is dead or poison, or a batch that is parked or retrying.
type DeadLetter struct {
	ID             string   `json:"id"`
	Channel        string   `json:"channel"`
	Emitter        string   `json:"emitter"`
	Position       Position `json:"position"`
	State          string   `json:"state"`
	Class          string   `json:"class"`
	Status         int      `json:"status,omitempty"` // 0 if the last attempt got no response
	Attempts       uint32   `json:"attempts"`
	Reason         string   `json:"reason"`
	DeadLetteredAt string   `json:"dead_lettered_at,omitempty"` // for a batch, its first failure
	Owner          string   `json:"owner"`
	Epoch          uint64   `json:"epoch"`
	BatchID        string   `json:"compaction_id,omitempty"`
	Redeliveries   uint32   `json:"redeliveries"` // replays that failed
	MaxRetries     int      `json:"max_retries"`
	Rejected       bool     `json:"rejected,omitempty"`  // the destination has rejected it permanently, so only an operator resends it
	Exhausted      bool     `json:"exhausted,omitempty"` // it was not rejected, but has had its last automatic attempt, so only an operator resends it
	InReplay       bool     `json:"in_replay"`
	Events         int      `json:"events,omitempty"` // the size of a parked or retrying batch

	// Selected is set if a type or key selects only some of a batch's Events. Position and the event's fields then describe the
	// first of those.
	Selected int `json:"selected,omitempty"`

	Fingerprint string `json:"fingerprint,omitempty"` // as in Group

	// Set in a lookup by id and with ?events=1, while the log still has the event.
	EventID     string `json:"event_id,omitempty"`
	EventSource string `json:"event_source,omitempty"`
	EventType   string `json:"event_type,omitempty"`
	// Cause explains why the event was kept as poison. Set only in a lookup by id.
	Cause string `json:"cause,omitempty"`
	// Failures lists the failed attempts and replays, oldest first. Set only in a lookup by id.
	Failures []Failure `json:"failures,omitempty"`
	// Rebuilt means that the owner has rebuilt the record from the log, so it lacks earlier attempts and their responses. They
	// were lost with a disk, or a former owner has yet to hand them over. Set only in a lookup by id.
	Rebuilt bool `json:"rebuilt,omitempty"`
}

// Failure is one failed attempt. Only consumers see Response, because it may quote the event.
type Failure struct {
	At       string `json:"at"`
	Class    string `json:"class"`
	Status   int    `json:"status,omitempty"`
	Error    string `json:"error,omitempty"`
	Response string `json:"response,omitempty"`
}

// ResolvedLetter is a recently resolved dead letter. It shows how a replay with an unknown status ended.
type ResolvedLetter struct {
	ID         string   `json:"id"`
	Channel    string   `json:"channel,omitempty"`
	Emitter    string   `json:"emitter,omitempty"`
	Position   Position `json:"position"`
	State      string   `json:"state"` // replayed | discarded | filtered
	ResolvedAt string   `json:"resolved_at"`
}

// DeadLetterPage has up to 1000 dead letters. If it is truncated, Next is the value of ?after= for the next page.
type DeadLetterPage struct {
	DeadLetters []DeadLetter `json:"dead_letters"`
	Next        string       `json:"next,omitempty"`
	Truncated   bool         `json:"truncated"`
}

// ActionRequest asks for a replay or a discard of 1 to 50 dead letters.
type ActionRequest struct {
	IDs    []string `json:"ids"`
	Reason string   `json:"reason,omitempty"`  // required for a discard, except in a dry run
	Force  bool     `json:"force,omitempty"`   // replay: also events that are still invalid
	DryRun bool     `json:"dry_run,omitempty"` // only say what would be done

	// IgnoreFilter makes a replay include events that the receiving emitter would filter out. It requires the consumer
	// role.
	IgnoreFilter bool `json:"ignore_filter,omitempty"`
}

// ActionResult is the response to a replay or a discard.
type ActionResult struct {
	Intent    string         `json:"intent,omitempty"` // the id of the audit record
	RequestID string         `json:"request_id"`
	Counts    map[string]int `json:"counts"` // by status
	Results   []ActionStatus `json:"results"`
	Warnings  []string       `json:"warnings,omitempty"`
}

// ActionStatus is the outcome for one id.
type ActionStatus struct {
	ID     string `json:"id"`
	Status string `json:"status"`
	Detail string `json:"detail,omitempty"`

	// Deferred is set with the status delivered if the event waits in a queue or for its due time.
	Deferred *Deferral `json:"deferred,omitempty"`

	// Events is the size of the id's batch, if the action takes several events at once. Batch is then the same for all ids of
	// that batch.
	Events int    `json:"events,omitempty"`
	Batch  string `json:"batch,omitempty"`

	// Lanes has opaque labels for the order keys that the id's replay must not overtake. A node keeps the order only within one
	// request, so after an id was not delivered, leave the ids that share a label with it out of later requests. Only the dry run
	// of a replay sets it. If it is absent there, the keys are unknown, and the id may share one with any other.
	Lanes []string `json:"lanes,omitzero"`
}
