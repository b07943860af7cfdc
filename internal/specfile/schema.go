package specfile

import (
	"reflect"

	"penstock/internal/spec"
	"penstock/internal/yamlschema"
)

// channelFile is the top level of a channel file.
type channelFile struct {
	Channels []spec.Channel `yaml:"channels"`
}

// Schema returns the JSON Schema of a channel file.
func Schema() []byte {
	return yamlschema.Generate("Penstock channels", reflect.TypeFor[channelFile](), func(owner reflect.Type, _ reflect.StructField, name string) key {
		return keys[owner.Name()+"."+name]
	})
}

type key = yamlschema.Key

func optional(description string, enum ...string) key {
	return key{Description: description, Enum: enum}
}

func required(description string, enum ...string) key {
	return key{Description: description, Enum: enum, Required: true}
}

// keys describes each key, by the Go type that has it. docs/reference/channels.md has the limits and the details.
var keys = map[string]key{
	"channelFile.channels": required("The channels of this file."),

	"Channel.name":           required("The name in paths and labels: 1 to 63 of a-z 0-9 . _ -"),
	"Channel.semantics":      required("The delivery guarantee. If you are not sure: at-least-once.", string(spec.AtMostOnce), string(spec.AtLeastOnce), string(spec.ExactlyOnce)),
	"Channel.order":          required("The order in which events first reach a destination.", string(spec.OrderNone), string(spec.OrderKey), string(spec.OrderTotal)),
	"Channel.on_key_failure": optional("After an ordered event's last retry: park (default) lets later events wait, skip makes it a dead letter.", "park", "skip"),
	"Channel.source":         optional("The CloudEvents source of plain JSON. Default: /channels/NAME."),
	"Channel.type":           optional("The CloudEvents type of plain JSON. Default: penstock.event."),
	"Channel.dedup":          optional("How many ids of producers the channel remembers, and for how long."),
	"Channel.types":          optional("The accepted event types. Default: any."),
	"Channel.schema":         optional("A JSON Schema that the data of every event must match."),
	"Channel.schemas":        optional("Versions of the schema, by the attribute dataschema."),
	"Channel.id_from":        optional("JSON Pointers to the fields that form the id, if the event has none."),
	"Channel.key_from":       optional("JSON Pointers to the fields that form the order key."),
	"Channel.type_from":      optional("A JSON Pointer to the field that gives the type, if the event has none of its own."),
	"Channel.split":          optional("A JSON Pointer to the array whose elements are the events; / is the whole body."),
	"Channel.on_missing_key": optional("How order: key treats an event without a key. Default: reject.", spec.MissingKeyReject, spec.MissingKeyUnordered),
	"Channel.inbound":        optional("Accept signed webhooks from another service."),
	"Channel.on_invalid":     optional("For an invalid event: reject (default) the request, or accept the event as poison.", "reject", "poison"),
	"Channel.retention":      optional("Limits on the events that the log keeps."),
	"Channel.silent_after":   optional("How long the channel may be without a new event before that is a critical finding."),
	"Channel.sources":        optional("Plugins that read events from other systems."),
	"Channel.emitters":       optional("The destinations."),

	"Dedup.window": optional("How long an id is remembered. It should cover the retries of producers. Default: 10m, or longer with inbound."),
	"Dedup.max_keys": {
		Description: "The most ids to remember, such as 500k or 10M. With 0 (default), only the cluster's limit applies.",
		Value:       &yamlschema.Schema{Type: []string{"integer", "string"}, Pattern: "^[0-9]+[kM]?$"},
	},
	"Dedup.on_full": optional("Without space for more ids: reject new ones, or shorten the window. Default: shorten; reject for exactly-once.", spec.OnFullReject, spec.OnFullShorten),

	"Retention.keep":           optional("How long an event stays readable, if there is space. Default: 72h."),
	"Retention.max_unresolved": optional("The size limit for the backlog of one emitter. Default: 3/4 of wal.max_bytes."),
	"Retention.on_unresolved":  optional("At that limit: reject new events, or turn old deliveries into dead letters.", spec.OnUnresolvedReject, spec.OnUnresolvedDeadLetter),

	"Inbound.scheme":    required("How the sender signs.", spec.SchemeNames()...),
	"Inbound.secrets":   required("A reference to the signing secret, or two during a rotation."),
	"Inbound.tolerance": optional("How far a signed timestamp may be in the past or future. Default: 5m."),
	"Inbound.hmac":      optional("Describes the scheme hmac."),
	"Inbound.id":        optional("Where to find the event's id. The default depends on the scheme."),
	"Inbound.type":      optional("Where to find the event's type. The default depends on the scheme."),
	"Inbound.key":       optional("Where to find the order key. Default: key_from."),
	"Inbound.source":    optional("Where to find the event's source. Default: the channel's."),

	"Selector.header": optional("The name of a header."),
	"Selector.field":  optional("A JSON Pointer into the body."),

	"HMAC.header":           optional("The header with the signature."),
	"HMAC.prefix":           optional("The text before the signature, such as sha256=."),
	"HMAC.algorithm":        optional("The hash function. Default: sha256.", "sha256", "sha512", "sha1"),
	"HMAC.encoding":         optional("The encoding of the signature. Default: hex.", "hex", "base64"),
	"HMAC.timestamp_header": optional("The header with the signed timestamp."),
	"HMAC.timestamp_prefix": optional("The text before a timestamp inside the signature's header, such as t=."),
	"HMAC.separator":        optional("The text between the parts of a header with timestamp_prefix. Default: a comma.", ",", ";"),
	"HMAC.timestamp_format": optional("The form of the timestamp. Default: seconds.", spec.TimestampSeconds, spec.TimestampMilliseconds, spec.TimestampRFC3339),
	"HMAC.signed":           optional("A template of the signed text, such as {timestamp}.{body}."),

	"Source.name":          required("Unique among the channel's sources and emitters."),
	"Source.plugin":        required("The plugin that reads."),
	"Source.start_offsets": optional("Where a new source begins, by partition."),

	"Plugin.name":       required("An entry of the node's plugins.executables, or a connector of penstock-connect."),
	"Plugin.connector":  optional("Selects a connector if the executable has several. Default: the name."),
	"Plugin.config":     optional("The plugin's settings. Any string may contain references to secrets."),
	"Plugin.timeout":    optional("The limit for one call. Default: 30s."),
	"Plugin.max_memory": optional("The limit for resident memory. Default: 512MiB."),

	"Emitter.name":            required("The identity of the emitter, unique in the channel."),
	"Emitter.kind":            required("The kind of destination. Its settings are under the same name.", spec.KindWebhook, spec.KindFile, spec.KindStdout, spec.KindPlugin, spec.KindQueue),
	"Emitter.start":           optional("The first event of a new emitter: latest (default), earliest, or a log index."),
	"Emitter.types":           optional("The event types that it gets, or prefixes such as order.*. Default: all."),
	"Emitter.filter":          optional("A CEL condition on the attributes and data of an event."),
	"Emitter.transform":       optional("A CEL expression for the data that is delivered."),
	"Emitter.delay":           optional("Sends each event this long after its commit."),
	"Emitter.deliver_at":      optional("A CEL expression for the time at which an event is due."),
	"Emitter.draining":        optional("The emitter gets no new events, and is removed when it is done."),
	"Emitter.idempotent_by":   optional("The id by which the destination recognises duplicates.", spec.ByEventID, spec.ByBatchID, spec.ByNone),
	"Emitter.batch":           optional("Delivers several events together. The first limit reached closes a batch."),
	"Emitter.retry":           optional("Limits on the attempts of a delivery."),
	"Emitter.dead_letter":     optional("Scheduled replays of dead letters."),
	"Emitter.concurrency":     optional("The most concurrent attempts. Default: 16; 1 with order: total."),
	"Emitter.rate":            optional("The most requests per time, such as 50/s, 600/m or 1000/h."),
	"Emitter.webhook":         optional("The settings of kind: webhook, which sends HTTP requests."),
	"Emitter.file":            optional("The settings of kind: file, which writes one NDJSON file for each batch."),
	"Emitter.stdout":          optional("The kind stdout has no settings."),
	"Emitter.plugin":          optional("The settings of kind: plugin, which runs a connector."),
	"Emitter.queue":           optional("The settings of kind: queue, from which workers fetch events with an SQS client."),
	"Emitter.late_after":      optional("How long a due event may wait before the emitter is behind. Default: 3m."),
	"Emitter.accept_warnings": optional("Warnings to turn off.", spec.WarningLocalFiles, spec.WarningNoMatch),

	"Batch.events": optional("The number of events. Default: 1; 10000 for a file, and 1000 for a plugin."),
	"Batch.bytes":  optional("The size; 0 means no limit. Default: 8MiB with more than one event."),
	"Batch.linger": optional("The time since the batch's first event."),

	"Retry.ttl":          optional("How long to retry after the first failed attempt; 0s means no limit. Default: 75h for a webhook, else 30m."),
	"Retry.max_attempts": optional("The number of attempts; 0 means no limit. Default: 0; 5 for a queue."),
	"Retry.backoff":      optional("The waits between attempts."),

	"Backoff.min":    optional("The wait after the first failed attempt. It doubles with each further one. Default: 1s."),
	"Backoff.max":    optional("The longest wait. Default: 5m."),
	"Backoff.jitter": optional("The random part of each wait, from 0 to 1. Default: 0.2."),

	"DeadLetter.max_retries": optional("The most scheduled replays of one dead letter. Default: 5."),

	"Webhook.url":          required("The target of the requests. Its path and query may contain references to secrets."),
	"Webhook.secrets":      optional("Up to two references to signing keys: ${env:NAME} or ${file:/path}."),
	"Webhook.timeout":      optional("The time for one attempt. Default: 15s."),
	"Webhook.headers":      optional("Headers for every request. A credential must be a reference."),
	"Webhook.path":         optional("A CEL expression for a list of segments that are appended to the URL's path."),
	"Webhook.header_from":  optional("Headers from the event, each with a CEL expression."),
	"Webhook.mode":         optional("The CloudEvents mode, or plain for only the data. Default: binary.", spec.ModeBinary, spec.ModeStructured, spec.ModePlain),
	"Webhook.content_type": optional("The content type in plain mode. It decides whether a transform's value is sent as JSON, as a form or as text."),
	"Webhook.method":       optional("The HTTP method. Default: POST.", "POST", "PUT", "PATCH", "DELETE"),
	"Webhook.fields":       optional("Strings to put into the body, by JSON Pointer. They may contain references to secrets."),
	"Webhook.classify":     optional("A CEL expression that gives the class of a response, from its status, headers and JSON body."),
	"Webhook.scheme":       optional("How requests are signed. Default: standard-webhooks.", spec.SchemeNames()...),
	"Webhook.hmac":         optional("Describes the scheme hmac."),
	"Webhook.deny_private": optional("Connect to public internet addresses only."),
	"Webhook.tls":          optional("A private CA, or a client certificate."),
	"Webhook.oauth2":       optional("Sign in with the client credentials grant of OAuth 2."),
	"Webhook.aws":          optional("Sign requests with AWS Signature V4."),

	"WebhookTLS.ca":   optional("A reference to the only CAs to trust, in PEM."),
	"WebhookTLS.cert": optional("A reference to the client certificate, in PEM."),
	"WebhookTLS.key":  optional("A reference to its private key, in PEM."),

	"OAuth2.token_url":     required("Where to get a token."),
	"OAuth2.client_id":     required("The client, as text or a reference."),
	"OAuth2.client_secret": required("A reference to the client's secret."),
	"OAuth2.scopes":        optional("The scopes to ask for."),
	"OAuth2.params":        optional("More fields of the token request, such as audience."),
	"OAuth2.style":         optional("Send id and secret in the header (basic, default) or in the body (post).", spec.StyleBasic, spec.StylePost),

	"AWS.service":           required("The service's name in Signature V4, such as lambda or execute-api."),
	"AWS.region":            required("The region, such as eu-west-1."),
	"AWS.access_key_id":     optional("The access key, as text or a reference. Default: the node's own role."),
	"AWS.secret_access_key": optional("A reference to the key's secret."),
	"AWS.session_token":     optional("A reference to the token of a temporary access key."),
	"AWS.role_arn":          optional("A role to assume."),
	"AWS.external_id":       optional("The id that the role's trust policy asks for."),
	"AWS.sts_url":           optional("Where to assume the role. Default: STS of the region."),

	"File.directory": optional("An absolute path, or one inside the owner's data directory. Default: out."),

	"Queue.name":    optional("Unique in the cluster; the ending .fifo needs an order. Default: the emitter's name."),
	"Queue.lease":   optional("The visibility timeout of a receive that sets none. Default: 30s."),
	"Queue.wait":    optional("The long poll of a receive that sets none. Default: 0s."),
	"Queue.body":    optional("A message is the whole event (default), or only its data.", spec.BodyEvent, spec.BodyData),
	"Queue.per_key": optional("The most events of one order key in a receive. Default: 1."),
	"Queue.redrive": optional("The queue that gets an event whose receives are used up."),
	"Queue.sqs":     optional("Written by CreateQueue. It lets SQS clients change and delete the channel, so leave it out of files."),

	"QueueSQS.attributes": optional("The attributes that only the SQS protocol uses."),
	"QueueSQS.tags":       optional("The tags of the queue."),
}
