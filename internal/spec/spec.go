// Package spec parses and validates channel specs, which users write in YAML or JSON. A spec declares a
// channel's delivery guarantee, order, deduplication, retention and emitters.
//
// Validate rejects any guarantee that an emitter cannot provide (P4). Canonical returns the same bytes for
// the same spec on every node. The package does not resolve secrets.
package spec

// Semantics is the delivery guarantee of a channel. It is required and has no default.
type Semantics string

// The three delivery guarantees (docs/reference/delivery-contract.md).
const (
	AtMostOnce  Semantics = "at-most-once"
	AtLeastOnce Semantics = "at-least-once"
	ExactlyOnce Semantics = "exactly-once"
)

// Order selects the events that reach a destination in log order.
type Order string

// The orders.
const (
	OrderNone  Order = "none"
	OrderKey   Order = "key"
	OrderTotal Order = "total"
)

// Channel is one channel's spec. After ApplyDefaults, every field has a value.
type Channel struct {
	Name         string    `json:"name" yaml:"name"`
	Semantics    Semantics `json:"semantics" yaml:"semantics"`
	Order        Order     `json:"order" yaml:"order"`
	OnKeyFailure string    `json:"on_key_failure" yaml:"on_key_failure"` // park | skip
	Source       string    `json:"source,omitempty" yaml:"source"`       // of wrapped plain JSON; default /channels/NAME
	Type         string    `json:"type,omitempty" yaml:"type"`           // of wrapped plain JSON; default penstock.event
	Dedup        Dedup     `json:"dedup" yaml:"dedup"`
	Types        []string  `json:"types,omitempty" yaml:"types"`
	Schema       RawJSON   `json:"schema,omitempty" yaml:"schema"`
	IDFrom       []string  `json:"id_from,omitempty" yaml:"id_from"`
	KeyFrom      []string  `json:"key_from,omitempty" yaml:"key_from"`
	TypeFrom     string    `json:"type_from,omitempty" yaml:"type_from"` // replaces Type by a field of the data
	Split        string    `json:"split,omitempty" yaml:"split"`         // the array whose elements are the events; "/" is the body
	OnMissingKey string    `json:"on_missing_key,omitempty" yaml:"on_missing_key"`
	Inbound      *Inbound  `json:"inbound,omitempty" yaml:"inbound"`
	OnInvalid    string    `json:"on_invalid" yaml:"on_invalid"` // reject | poison
	Retention    Retention `json:"retention" yaml:"retention"`
	SilentAfter  Duration  `json:"silent_after,omitzero" yaml:"silent_after"` // without an event for this long, it is a finding; 0 means never
	Sources      []Source  `json:"sources,omitempty" yaml:"sources"`
	Emitters     []Emitter `json:"emitters" yaml:"emitters"`

	// Schemas holds the versions of the schema, by dataschema.
	Schemas map[string]RawJSON `json:"schemas,omitempty" yaml:"schemas"`

	// complete is set by ParseYAML, ParseJSON and ApplyDefaults. After that, a zero is an explicit value and
	// is not replaced by a default.
	complete bool
}

// Dedup limits how many producer ids a channel remembers, and for how long.
type Dedup struct {
	Window  Duration `json:"window" yaml:"window"`
	MaxKeys int      `json:"max_keys" yaml:"max_keys"` // also "10M", "500k"; 0 = only the cluster's bound counts
	OnFull  string   `json:"on_full" yaml:"on_full"`   // reject | shorten; the default follows from the semantics
}

// The values of dedup.on_full.
const (
	OnFullReject  = "reject"  // new ids are rejected
	OnFullShorten = "shorten" // the oldest ids are forgotten early
)

// Retention limits the events that the log keeps for a channel. MaxUnresolved and OnUnresolved stay zero if
// they are not set, because their defaults depend on the node and the channel.
// See BacklogLimit and Channel.GivesUpBacklog.
type Retention struct {
	Keep          Duration `json:"keep" yaml:"keep"`
	MaxUnresolved Size     `json:"max_unresolved,omitempty" yaml:"max_unresolved"`
	OnUnresolved  string   `json:"on_unresolved,omitempty" yaml:"on_unresolved"` // reject | dead_letter
}

// Emitter is one destination of a channel. Kind determines which of Webhook, File, Stdout, Plugin and Queue is set.
type Emitter struct {
	Name         string     `json:"name" yaml:"name"`
	Kind         string     `json:"kind" yaml:"kind"`                       // webhook | file | stdout | plugin | queue
	Start        string     `json:"start" yaml:"start"`                     // latest | earliest | an index
	Types        []string   `json:"types,omitempty" yaml:"types"`           // exact, or a prefix such as order.*
	Filter       string     `json:"filter,omitempty" yaml:"filter"`         // a CEL expression
	Transform    string     `json:"transform,omitempty" yaml:"transform"`   // a CEL expression for the data that is delivered
	Delay        Duration   `json:"delay,omitempty" yaml:"delay"`           // after the commit; at most 720h
	DeliverAt    string     `json:"deliver_at,omitempty" yaml:"deliver_at"` // a CEL expression for the time at which an event is due
	Draining     bool       `json:"draining,omitempty" yaml:"draining"`     // takes no new events, and is removed when done
	IdempotentBy string     `json:"idempotent_by" yaml:"idempotent_by"`
	Batch        Batch      `json:"batch" yaml:"batch"`
	Retry        Retry      `json:"retry" yaml:"retry"`
	DeadLetter   DeadLetter `json:"dead_letter" yaml:"dead_letter"`
	Concurrency  int        `json:"concurrency" yaml:"concurrency"` // attempts in flight, 1..1024, default 16
	Rate         Rate       `json:"rate,omitzero" yaml:"rate,omitempty"`
	Webhook      *Webhook   `json:"webhook,omitempty" yaml:"webhook"`
	File         *File      `json:"file,omitempty" yaml:"file"`
	Stdout       *Stdout    `json:"stdout,omitempty" yaml:"stdout"`
	Plugin       *Plugin    `json:"plugin,omitempty" yaml:"plugin"`
	Queue        *Queue     `json:"queue,omitempty" yaml:"queue"`

	// These affect only findings and warnings. LateAfter stays zero if it is not set: see LateLimit.
	LateAfter      Duration `json:"late_after,omitempty" yaml:"late_after"`
	AcceptWarnings []string `json:"accept_warnings,omitempty" yaml:"accept_warnings"` // local-files | no-match

	complete bool // as in Channel
}

// Batch holds the limits of a batch, a group of events delivered together. The first limit reached
// closes the batch. Bytes 0 means no size limit.
type Batch struct {
	Events int      `json:"events" yaml:"events"`
	Bytes  Size     `json:"bytes" yaml:"bytes"`
	Linger Duration `json:"linger" yaml:"linger"`
}

// Retry limits the attempts of a delivery. 0 disables a limit, but at least one limit is required.
type Retry struct {
	TTL         Duration `json:"ttl" yaml:"ttl"`
	MaxAttempts int      `json:"max_attempts" yaml:"max_attempts"`
	Backoff     Backoff  `json:"backoff" yaml:"backoff"`
}

// Backoff is exponential from Min to Max, spread by the fraction Jitter (0 to 1).
type Backoff struct {
	Min    Duration `json:"min" yaml:"min"`
	Max    Duration `json:"max" yaml:"max"`
	Jitter float64  `json:"jitter" yaml:"jitter"`
}

// DeadLetter bounds scheduled replays of a dead letter.
type DeadLetter struct {
	MaxRetries int `json:"max_retries" yaml:"max_retries"`
}

// Exhausted reports whether a dead letter with this many replays gets no more scheduled ones.
func (d DeadLetter) Exhausted(replays uint32) bool { return int64(replays) >= int64(d.MaxRetries) }

// Webhook posts events to URL. Secrets holds up to two references (${env:NAME}, ${file:/path}) to the
// signing keys of Scheme. The node that owns the emitter resolves them.
type Webhook struct {
	URL     string            `json:"url" yaml:"url"`
	Secrets []string          `json:"secrets,omitempty" yaml:"secrets"`
	Timeout Duration          `json:"timeout" yaml:"timeout"`
	Headers map[string]string `json:"headers,omitempty" yaml:"headers"`
	// Path is an expression for the segments that are appended to URL. HeaderFrom has an expression for each header.
	Path       string            `json:"path,omitempty" yaml:"path"`
	HeaderFrom map[string]string `json:"header_from,omitempty" yaml:"header_from"`
	// Mode is the form of the body. Empty means ModeBinary.
	Mode string `json:"mode,omitempty" yaml:"mode"`
	// ContentType is the content type of a body in plain mode. It also decides how a transform's value is encoded.
	ContentType string `json:"content_type,omitempty" yaml:"content_type"`
	// Method is POST, PUT, PATCH or DELETE. Empty means POST.
	Method string `json:"method,omitempty" yaml:"method"`
	// Fields holds strings to put into the body, by JSON Pointer. They may contain references.
	Fields map[string]string `json:"fields,omitempty" yaml:"fields"`
	// Classify is an expression that gives the class of a response. Empty means that the status alone decides.
	Classify string `json:"classify,omitempty" yaml:"classify"`
	// Scheme is how requests are signed. Empty means SchemeStandard. HMAC describes the scheme hmac.
	Scheme string `json:"scheme,omitempty" yaml:"scheme"`
	HMAC   HMAC   `json:"hmac,omitzero" yaml:"hmac"`
	// DenyPrivate allows connections to public internet addresses only. It is off by default, because many
	// destinations are inside a private network.
	DenyPrivate bool       `json:"deny_private,omitempty" yaml:"deny_private"`
	TLS         WebhookTLS `json:"tls,omitzero" yaml:"tls"`
	// At most one of OAuth2 and AWS is set.
	OAuth2 *OAuth2 `json:"oauth2,omitempty" yaml:"oauth2"`
	AWS    *AWS    `json:"aws,omitempty" yaml:"aws"`
}

// The values of webhook.mode.
const (
	ModeBinary     = "binary"     // attributes in headers, if they fit
	ModeStructured = "structured" // the whole event as JSON in the body
	ModePlain      = "plain"      // only the data
)

// WebhookTLS holds references to PEM texts. CA replaces the system's root certificates. Cert and Key are the
// client certificate.
type WebhookTLS struct {
	CA   string `json:"ca,omitempty" yaml:"ca"`
	Cert string `json:"cert,omitempty" yaml:"cert"`
	Key  string `json:"key,omitempty" yaml:"key"`
}

// File writes one NDJSON file per batch. A relative Directory is inside the owner's data directory.
type File struct {
	Directory string `json:"directory" yaml:"directory"`
}

// Stdout prints one structured event per line on the owner's standard output.
type Stdout struct{}
