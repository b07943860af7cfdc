// Package spec parses and validates channel specs, which users write in YAML or JSON. A spec declares a
// channel's delivery guarantee, order, deduplication, retention and emitters.
//
// Validate rejects any guarantee that an emitter cannot provide (P4). Canonical returns the same bytes for
// the same spec on every node. The package does not resolve secrets.
//
// # Declaring a key
//
// Each key is one struct field, from which "make generate" writes the JSON Schema, the OpenAPI document and the tables of
// docs/reference/channels.md. The first paragraph of its comment is Markdown for that page, and may end with an "Allowed:" and a
// "Default:" line. The tags values and range hold its limits, which checkKey enforces, and required marks a mandatory key.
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
	// The name in paths and labels: 1 to 63 of a-z 0-9 . _ -
	// Allowed: 1 to 63 of a-z 0-9 `.` `_` `-`, the first a letter or digit.
	Name string `json:"name" yaml:"name" required:"true"`

	// The [delivery guarantee](../concepts/ordering.md#delivery-guarantees). If you are not sure: at-least-once.
	Semantics Semantics `json:"semantics" yaml:"semantics" required:"true" values:"at-most-once at-least-once exactly-once"`

	// The [order](../concepts/ordering.md#ordering) in which events first reach a destination.
	Order Order `json:"order" yaml:"order" required:"true" values:"none key total"`

	// When an ordered event has used its retry budget: park lets later events wait, skip makes it a dead letter. With skip, set a shorter retry.ttl.
	// Default: `park`.
	OnKeyFailure string `json:"on_key_failure" yaml:"on_key_failure" values:"park skip"`

	// CloudEvents source for plain JSON, unless the request has `Penstock-Source`.
	// Allowed: 1 to 4096 bytes.
	// Default: `/channels/NAME`.
	Source string `json:"source,omitempty" yaml:"source"`

	// CloudEvents type for plain JSON, unless the request has `Penstock-Type`.
	// Allowed: 1 to 4096 bytes.
	// Default: `penstock.event`.
	Type string `json:"type,omitempty" yaml:"type"`

	// How many ids of producers the channel remembers, and for how long.
	Dedup Dedup `json:"dedup" yaml:"dedup"`

	// The accepted event types.
	// Allowed: up to 1000 types, or prefixes such as `order.*`.
	// Default: any.
	Types []string `json:"types,omitempty" yaml:"types"`

	// A JSON Schema that the data of every event must match.
	// Allowed: a JSON Schema, up to 64 KiB.
	Schema RawJSON `json:"schema,omitempty" yaml:"schema"`

	// JSON Pointers to the fields that form the id, if the event has none.
	// Allowed: up to 8 JSON Pointers, without duplicates.
	IDFrom []string `json:"id_from,omitempty" yaml:"id_from"`

	// JSON Pointers to the fields that form the order key.
	// Allowed: up to 8 JSON Pointers, without duplicates.
	KeyFrom []string `json:"key_from,omitempty" yaml:"key_from"`

	// A JSON Pointer to the field that gives the type, if the event has none of its own.
	// Allowed: a JSON Pointer.
	TypeFrom string `json:"type_from,omitempty" yaml:"type_from"`

	// A JSON Pointer to the array whose elements are the events; / is the whole body.
	// Allowed: a JSON Pointer, or `/` for the whole body.
	Split string `json:"split,omitempty" yaml:"split"`

	// How `order: key` treats an event without a key.
	// Default: `reject`.
	OnMissingKey string `json:"on_missing_key,omitempty" yaml:"on_missing_key" values:"reject unordered"`

	// Accept signed webhooks from another service.
	// Allowed: see [inbound webhooks](../guides/inbound.md).
	Inbound *Inbound `json:"inbound,omitempty" yaml:"inbound"`

	// For an invalid event: reject the request, or accept the event as poison.
	// Default: `reject`.
	OnInvalid string `json:"on_invalid" yaml:"on_invalid" values:"reject poison"`

	// Limits on the events that the log keeps.
	Retention Retention `json:"retention" yaml:"retention"`

	// How long the channel may be without a new event before that is [critical](../operate/runbook.md#channel-silent).
	SilentAfter Duration `json:"silent_after,omitzero" yaml:"silent_after" range:"1s to 3650d"`

	// Plugins that [read other systems](../guides/sources.md).
	// Allowed: up to 16.
	Sources []Source `json:"sources,omitempty" yaml:"sources"`

	// The destinations. Without one, events are kept for `retention.keep`.
	// Allowed: up to 64.
	Emitters []Emitter `json:"emitters" yaml:"emitters"`

	// Turns off the [warning](../operate/runbook.md#outcomes-changed) about a rise in rejected requests, in duplicates, or in
	// events that reach no emitter. `odd-types` allows [types that look mistyped](../guides/routing.md#match-by-type), and
	// `missing-secrets` allows inbound secrets that no node can read yet.
	AcceptWarnings []string `json:"accept_warnings,omitempty" yaml:"accept_warnings" values:"rejections duplicates unrouted odd-types missing-secrets"`

	// [Versions of the schema](../guides/plugins.md#schema-versions).
	// Allowed: up to 64 JSON Schemas, by `dataschema`.
	Schemas map[string]RawJSON `json:"schemas,omitempty" yaml:"schemas"`

	// complete is set by ParseYAML, ParseJSON and ApplyDefaults. After that, a zero is an explicit value and
	// is not replaced by a default.
	complete bool
}

// Dedup limits how many producer ids a channel remembers, and for how long.
type Dedup struct {
	// How long an id is remembered. It should cover the retries of producers.
	// Default: 10m; longer with [`inbound`](events.md#schemes).
	Window Duration `json:"window" yaml:"window" range:"1s to 7d"`

	// The most ids to remember, such as 500k or 10M. With 0, only the cluster's limit applies.
	// Allowed: `k` and `M` are thousands and millions.
	// Default: 0.
	MaxKeys int `json:"max_keys" yaml:"max_keys" range:"0 to 100000000"`

	// Without space for more ids: reject new ones, or shorten the window.
	// Default: `shorten`; `reject` for exactly-once.
	OnFull string `json:"on_full" yaml:"on_full" values:"reject shorten"`
}

// The values of dedup.on_full.
const (
	OnFullReject  = "reject"  // new ids are rejected
	OnFullShorten = "shorten" // the oldest ids are forgotten early
)

// Retention limits the events that the log keeps for a channel. MaxUnresolved stays zero if it is not set, because
// its default depends on the node. See BacklogLimit.
type Retention struct {
	// How long an event stays readable after it was accepted, if there is space.
	// Default: 72h.
	Keep Duration `json:"keep" yaml:"keep" range:"0s to 3650d"`

	// The size limit for the backlog of one emitter, above which new events get 429.
	// Allowed: 1MiB and more.
	// Default: 3/4 of `wal.max_bytes`.
	MaxUnresolved Size `json:"max_unresolved,omitempty" yaml:"max_unresolved"`
}

// Emitter is one destination of a channel. Kind determines which of Webhook, File, Stdout, Plugin and Queue is set.
type Emitter struct {
	// The identity of the emitter, unique in the channel.
	// Allowed: as for a channel; unique in the channel.
	Name string `json:"name" yaml:"name" required:"true"`

	// The kind of destination. Its settings are under the same name.
	Kind string `json:"kind" yaml:"kind" required:"true" values:"webhook file stdout plugin queue"`

	// The first event of a new emitter: latest, earliest, or a log index.
	// Allowed: `latest`, `earliest`, a log index from 1.
	// Default: `latest`.
	Start string `json:"start" yaml:"start"`

	// The [types](../guides/routing.md#match-by-type) that it gets.
	// Allowed: 1 to 1000 types, or prefixes such as `order.*`.
	// Default: all.
	Types []string `json:"types,omitempty" yaml:"types"`

	// A [condition](../guides/routing.md#filter-by-content) on attributes and data.
	// Allowed: a CEL expression, up to 4096 bytes.
	Filter string `json:"filter,omitempty" yaml:"filter"`

	// [Builds the data](../guides/transform.md) that it delivers.
	// Allowed: a CEL expression, up to 4096 bytes.
	Transform string `json:"transform,omitempty" yaml:"transform"`

	// Whether the destination gets [a hash in place of each order key](../guides/transform.md#leave-fields-out). It can't change later.
	// Default: `hashed` if the emitter is created with a `transform` on a channel with `key_from` or `inbound.key.field`.
	//
	// An absent key means plain keys that nobody has asked for.
	Keys string `json:"keys,omitempty" yaml:"keys" values:"hashed plain"`

	// [Sends each event later](../guides/later.md), by this time after its commit.
	// Default: `0s`.
	Delay Duration `json:"delay,omitempty" yaml:"delay" range:"0s to 30d"`

	// The time at which an event is due, at most 30 days after its commit.
	// Allowed: a CEL expression, up to 4096 bytes; needs `order: none`, `batch.events: 1` and no `delay`.
	DeliverAt string `json:"deliver_at,omitempty" yaml:"deliver_at"`

	// [Discards an event](../guides/later.md#expire-stale-events) that is still undelivered this long after it was due.
	// Default: never.
	ExpireAfter Duration `json:"expire_after,omitempty" yaml:"expire_after" range:"1s to 365d"`

	// It gets no new events, and is [removed when done](../guides/routing.md#remove-or-replace-an-emitter).
	// Default: false.
	Draining bool `json:"draining,omitempty" yaml:"draining"`

	// The id by which the destination recognises duplicates.
	// Allowed: for file and stdout only the default.
	// Default: webhook and plugin `event-id`; file `compaction-id`; stdout `none`.
	IdempotentBy string `json:"idempotent_by" yaml:"idempotent_by" values:"event-id compaction-id none"`

	// Delivers several events together. The first limit reached closes a batch.
	Batch Batch `json:"batch" yaml:"batch"`

	// Limits on the attempts of a delivery.
	Retry Retry `json:"retry" yaml:"retry"`

	// Automatic attempts after the retry budget.
	DeadLetter DeadLetter `json:"dead_letter" yaml:"dead_letter"`

	// Maximum number of concurrent attempts, besides [probes](../internals/design/delivery.md#throttling-and-circuit-breakers).
	// Allowed: only 1 with order `total`; 0 selects the default.
	// Default: 16; 1 with order `total`.
	Concurrency int `json:"concurrency" yaml:"concurrency" range:"1 to 1024"`

	// [Requests per time](retries.md#rate-limits), such as `50/s`.
	// Allowed: 1 to 1000000, with `/s`, `/m` or `/h`.
	// Default: no limit.
	Rate Rate `json:"rate,omitzero" yaml:"rate,omitempty"`

	// The settings of kind: webhook, which sends HTTP requests.
	Webhook *Webhook `json:"webhook,omitempty" yaml:"webhook"`

	// The settings of kind: file, which writes one NDJSON file for each batch.
	File *File `json:"file,omitempty" yaml:"file"`

	// The kind stdout has no settings.
	Stdout *Stdout `json:"stdout,omitempty" yaml:"stdout"`

	// The settings of kind: plugin, which runs a connector.
	Plugin *Plugin `json:"plugin,omitempty" yaml:"plugin"`

	// The settings of kind: queue, from which workers fetch events with an SQS client.
	Queue *Queue `json:"queue,omitempty" yaml:"queue"`

	// How long a due event may wait before the emitter is [behind](../operate/troubleshooting.md#events-are-late).
	// If you set it, a burst that takes longer to drain is critical.
	// Allowed: 0 selects the default.
	// Default: `3m`, or a longer `timeout` while no attempt is failing, but at most half of `expire_after`.
	//
	// It stays zero if it is not set, so read it through LateLimit.
	LateAfter Duration `json:"late_after,omitempty" yaml:"late_after" range:"1s to 365d"`

	// Allows files in the data directory or a temporary one, a [filter that matches
	// nothing](../operate/troubleshooting.md#a-filter-is-dropping-events), [repeated deliveries](../operate/runbook.md#outcomes-changed),
	// [types that look mistyped](../guides/routing.md#match-by-type), or a [redrive past the transform](../guides/transform.md#leave-fields-out).
	AcceptWarnings []string `json:"accept_warnings,omitempty" yaml:"accept_warnings" values:"local-files no-match repeats odd-types original-redrive"`

	complete bool // as in Channel
}

// Batch holds the limits of a batch, a group of events delivered together. The first limit reached
// closes the batch. Bytes 0 means no size limit.
type Batch struct {
	// The number of events.
	// Default: 1; file 10000; plugin 1000.
	Events int `json:"events" yaml:"events" range:"1 to 65536"`

	// The size; 0 means no limit.
	// Default: 8MiB with more than one event, else 0.
	Bytes Size `json:"bytes" yaml:"bytes" range:"0B to 64MiB"`

	// The time since the batch's first event.
	// Default: 0s; file 1s; plugin 100ms.
	Linger Duration `json:"linger" yaml:"linger" range:"0s to 1h"`
}

// Retry limits the attempts of a delivery. 0 disables a limit, but at least one limit is required.
type Retry struct {
	// How long to retry after the first failed attempt; 0s means no limit.
	// Default: 75h; 0s for a queue.
	TTL Duration `json:"ttl" yaml:"ttl" range:"0s to 365d"`

	// The number of attempts; 0 means no limit.
	// Default: 0; 5 for a queue.
	MaxAttempts int `json:"max_attempts" yaml:"max_attempts" range:"0 to 1000000"`

	// The waits between attempts.
	Backoff Backoff `json:"backoff" yaml:"backoff"`
}

// Backoff is exponential from Min to Max, spread by the fraction Jitter (0 to 1).
type Backoff struct {
	// The wait after the first failed attempt. It doubles with each further one.
	// Default: 1s.
	Min Duration `json:"min" yaml:"min" range:"1ms to 365d"`

	// The longest wait.
	// Allowed: at least `min`.
	// Default: 5m.
	Max Duration `json:"max" yaml:"max" range:"0s to 365d"`

	// The fraction by which waits are spread, so that retries of different events don't coincide.
	// Allowed: 0 to 1.
	// Default: 0.2.
	Jitter float64 `json:"jitter" yaml:"jitter"`
}

// DeadLetter bounds the automatic attempts that follow the retry budget.
type DeadLetter struct {
	// Maximum number of further automatic attempts at a dead letter or a parked event, after which it waits for an operator.
	// Default: 5.
	MaxRetries int `json:"max_retries" yaml:"max_retries" range:"0 to 1000"`
}

// Webhook posts events to URL. Secrets holds up to two references (${env:NAME}, ${file:/path}) to the
// signing keys of Scheme. The node that owns the emitter resolves them.
type Webhook struct {
	// The target of the requests. Its path and query may contain references to secrets.
	// Allowed: http or https, up to 4096 bytes, no user, fragment or white space.
	URL string `json:"url" yaml:"url" required:"true"`

	// Up to two references to signing keys: ${env:NAME} or ${file:/path}.
	// Allowed: up to two references.
	Secrets []string `json:"secrets,omitempty" yaml:"secrets"`

	// The time for one attempt.
	// Default: 15s.
	Timeout Duration `json:"timeout" yaml:"timeout" range:"1ms to 10m"`

	// Headers for every request. A credential must be a reference.
	// Allowed: up to 64.
	Headers map[string]string `json:"headers,omitempty" yaml:"headers"`

	// [Segments](../guides/transform.md#build-the-path-and-headers) that are appended to the URL's path.
	// Allowed: a CEL expression for a list; needs `batch.events: 1`.
	Path string `json:"path,omitempty" yaml:"path"`

	// [Headers from the event](../guides/transform.md#build-the-path-and-headers).
	// Allowed: up to 16 names, each with a CEL expression; needs `batch.events: 1`.
	HeaderFrom map[string]string `json:"header_from,omitempty" yaml:"header_from"`

	// The CloudEvents mode for a [single event](#batch), or [only the data](#plain-mode).
	// Default: binary.
	Mode string `json:"mode,omitempty" yaml:"mode" values:"binary structured plain"`

	// The header, and [how a transform's value is encoded](#content-types).
	// Allowed: a media type, up to 256 bytes; needs `mode: plain`.
	// Default: the event's; JSON after a transform.
	ContentType string `json:"content_type,omitempty" yaml:"content_type"`

	// The method; each has the same body.
	// Default: POST.
	Method string `json:"method,omitempty" yaml:"method" values:"POST PUT PATCH DELETE"`

	// [Secrets in the body](#secrets-in-the-body).
	// Allowed: up to 16.
	Fields map[string]string `json:"fields,omitempty" yaml:"fields"`

	// [Judges a response](#classifying-responses) by its status, headers and body.
	// Allowed: a CEL expression for a class.
	Classify string `json:"classify,omitempty" yaml:"classify"`

	// [Sign like another sender](#signature-schemes).
	// Default: standard-webhooks.
	Scheme string `json:"scheme,omitempty" yaml:"scheme" values:"github stripe slack shopify meta zoom standard-webhooks hmac"`

	// Describes the scheme `hmac`.
	// Allowed: as [`inbound.hmac`](events.md#custom-hmac-signatures).
	HMAC HMAC `json:"hmac,omitzero" yaml:"hmac"`

	// Connect to public internet addresses only.
	// Default: false.
	DenyPrivate bool `json:"deny_private,omitempty" yaml:"deny_private"`

	// A private CA, or a client certificate.
	TLS WebhookTLS `json:"tls,omitzero" yaml:"tls"`

	// Sign in with the client credentials grant of OAuth 2.
	//
	// At most one of OAuth2 and AWS is set.
	OAuth2 *OAuth2 `json:"oauth2,omitempty" yaml:"oauth2"`

	// Sign requests with AWS Signature V4.
	AWS *AWS `json:"aws,omitempty" yaml:"aws"`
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
	// A reference to the only CAs to trust, in PEM.
	// Allowed: a reference to PEM certificates.
	// Default: the system's CAs.
	CA string `json:"ca,omitempty" yaml:"ca"`

	// A reference to the client certificate, in PEM.
	// Allowed: a reference to a PEM certificate.
	Cert string `json:"cert,omitempty" yaml:"cert"`

	// A reference to its private key, in PEM.
	// Allowed: a reference to a PEM key; required with `cert`.
	Key string `json:"key,omitempty" yaml:"key"`
}

// File writes one NDJSON file per batch. A relative Directory is inside the owner's data directory.
type File struct {
	// The directory for the files.
	// Allowed: an absolute path, or one inside the owner's data directory, without `..`.
	// Default: `out`.
	Directory string `json:"directory" yaml:"directory"`
}

// Stdout prints one structured event per line on the owner's standard output.
type Stdout struct{}
