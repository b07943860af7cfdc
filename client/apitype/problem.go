package apitype

// ProblemPrefix precedes the kind in Problem.Type.
const ProblemPrefix = "urn:penstock:problem:"

// The kinds of problems. They are stable, so clients may match on them. docs/reference/api.md explains each.
const (
	KindBadEvent        = "bad-event"
	KindBadRequest      = "bad-request"
	KindTooLarge        = "too-large"
	KindUnsupportedType = "unsupported-media-type"
	KindNoSuchChannel   = "no-such-channel"
	KindNotFound        = "not-found"
	KindNoSuchRoute     = "no-such-route"
	KindGone            = "gone"
	KindRewound         = "rewound"
	KindConflict        = "conflict"
	KindHasDeliveries   = "has-deliveries"
	KindUnknownNode     = "unknown-node"
	KindNotYet          = "not-yet"
	KindReusedID        = "reused-id"
	KindPrecondition    = "precondition-failed"
	KindUnauthorized    = "unauthorized"
	KindForbidden       = "forbidden"
	KindOverloaded      = "overloaded"
	KindQuota           = "quota-exceeded"
	KindNoLeader        = "no-leader"
	KindNotCommitted    = "not-committed"
	KindUnknownOutcome  = "unknown-outcome"
	KindStorageFull     = "storage-full"
	KindShuttingDown    = "shutting-down"
	KindNotReady        = "not-ready"
	KindStarting        = "starting"
	KindClusterHeld     = "cluster-held"
	KindStandby         = "standby"
	KindInternal        = "internal"
)

// Problem is the body of every error (RFC 9457).
type Problem struct {
	Type   string `json:"type"` // ProblemPrefix and a kind
	Title  string `json:"title"`
	Status int    `json:"status"`
	Detail string `json:"detail,omitempty"`
	// Hint says how to change the request so that it may succeed. It is apart from Detail, because it is of no use to people
	// who don't write the request themselves.
	Hint string `json:"hint,omitempty"`

	// The number of a bad event, from 0, and its location in the decompressed body.
	Ordinal *int   `json:"ordinal,omitempty"`
	Line    int    `json:"line,omitempty"`
	Column  int    `json:"column,omitempty"`
	Byte    *int64 `json:"byte,omitempty"`
	Field   string `json:"field,omitempty"`
	Limit   int64  `json:"limit,omitempty"` // the limit that the request exceeds

	// First is the index at which to continue, for KindGone and KindRewound. It may be gone too.
	First uint64 `json:"first,omitempty"`
	// SearchedBackTo is the time at which a search for an id has stopped, for KindNotFound. The event may be older. It is
	// empty if the search has reached the oldest readable event. If the time is ambiguous because the clocks were set back,
	// it has a suffix that begins with "@".
	SearchedBackTo string `json:"searched_back_to,omitempty"`
	// Leader is the current leader, if the node knows it.
	Leader string `json:"leader,omitempty"`
	// Standby is the name of the node that responds, if it is a standby that follows the log in a bucket.
	Standby string `json:"standby,omitempty"`
	// RetryAfterSeconds copies the header Retry-After.
	RetryAfterSeconds int `json:"retry_after_seconds,omitempty"`
	// Committed is the outcome of a write: "no" or "unknown". It is empty if the kind implies the outcome.
	Committed string `json:"committed,omitempty"`
}
