# The parts of docs/reference/openapi.yaml that routes and Go types do not say. After a change, run:
#   go test ./node/api -run OpenAPI -update
info:
  title: Penstock
  version: "1"
  description: >-
    Penstock takes events, stores them on a majority of its nodes, and delivers them. docs/reference/api.md explains the
    conventions. A newer node may add fields to a response, and values to an enum. Generate your client from the document of
    your newest node.

securitySchemes:
  token: {type: http, scheme: bearer, description: "A token from the token file, or an OIDC token."}
  password: {type: http, scheme: basic, description: The token as the password. The user's name is ignored.}

statuses:
  200: Success.
  201: The channel is new.
  400: The request is wrong, and nothing is committed.
  401: The credential or the signature is missing or wrong.
  403: The caller lacks the role.
  404: There is no such thing.
  408: The body did not arrive in time.
  409: The current state does not allow this.
  410: This part of the log is deleted. Continue from the index in first.
  412: The channel has changed. Read it again.
  413: The request exceeds a limit. Nothing is committed.
  414: The path and the query are too long.
  415: The content type or the encoding is not supported.
  422: No event of the request is stored, because each has the id of a stored event that has different content or was cancelled.
  429: Nothing is committed. Retry the request after Retry-After.
  431: The header is too large.
  500: A bug, or a damaged entry in the log. The field committed has the outcome of a write.
  503: Nothing is committed. Retry the request, at any node.
  504: >-
    The outcome is unknown. Send events again with the same ids. Before you start a job or a move again, list the jobs. Repeat a
    purge or a bulk cancellation only with a cursor from its dry run or its previous step. For other requests, follow the
    advice in detail.
  507: The disk or the log is full. Nothing is committed.

headers:
  X-Request-Id: {description: The request's id in the node's log and in the audit trail., schema: {type: string}}
  Retry-After: {description: The seconds to wait., schema: {type: integer}}
  ETag: {description: The value for If-Match., schema: {type: string}}
  Penstock-Node: {description: The id of the node that responds., schema: {type: string}}
  Penstock-Leader: {description: "The id of the leader, if the node knows it.", schema: {type: string}}
  Penstock-Next: {description: The value of from for the next page., required: true, schema: {type: string}}
  Penstock-First: {description: The log index from which on all events of the channel are readable., required: true, schema: {type: integer, format: int64}}
  Penstock-Applied: {description: The last log index that the node has applied., required: true, schema: {type: integer, format: int64}}
  Penstock-Missing: {description: "FIRST-LAST: skipped log indexes, which only a node that is down has.", schema: {type: string}}

schemas:
  Position: &position {type: string, pattern: '^[0-9]{1,18}(\.[0-9]{1,10})?$', description: "A place in the log: INDEX.ORDINAL.", example: "737.11"}
  Duration: {type: string, pattern: '^([0-9]+(\.[0-9]+)?(d|h|m|s|ms|us|µs|ns))+$', description: Numbers with units. Days must come first., example: 1h30m}
  Size: {type: string, pattern: '^[0-9]+(B|KiB|MiB|GiB|TiB|kB|MB|GB|TB)$', description: A number of bytes with a unit., example: 8MiB}
  Rate: &rate {type: string, pattern: '^[1-9][0-9]{0,6}/[smh]$', description: "A number for each second, minute or hour.", example: 50/s}
  CloudEvent: &event
    type: object
    description: An event in the JSON format of CloudEvents 1.0. Further properties are extension attributes.
    required: [specversion, id, source, type]
    additionalProperties: true
    properties: &attributes
      specversion: {type: string, enum: ["1.0"]}
      id: {type: string, minLength: 1, description: With the source it identifies the event. A duplicate is dropped.}
      source: {type: string, minLength: 1}
      type: {type: string, minLength: 1}
      subject: {type: string}
      time: {type: string, format: date-time}
      partitionkey: {description: "The order key: a string, or a number."}
      datacontenttype: {type: string}
      dataschema: {type: string}
      data: {description: Any JSON value.}
      data_base64: {type: string, description: "The data, if it is bytes."}
  StoredEvent:
    <<: *event
    description: A CloudEvent with its position in the log.
    required: [specversion, id, source, type, penstockindex, penstockordinal]
    properties:
      <<: *attributes
      penstockindex: {type: integer, format: int64}
      penstockordinal: {type: integer, format: int64}

# A parameter is a schema, with its description and its example. Without a type it is a string, or as guard.go checks it.
parameters:
  path channel: &channel {description: The name of a channel., pattern: &name '^[a-z0-9][a-z0-9._-]{0,62}$', example: orders}
  path emitter: &emitter {description: The name of an emitter., pattern: *name, example: billing}
  path source: {description: The name of a source., pattern: *name, example: bank}
  path partition: {description: The partition of the source., minLength: 1, maxLength: 256, example: "0"}
  path position: *position
  path id: {description: The id of a node., pattern: *name, example: n4}
  query channel: *channel
  query emitter: *emitter
  query timeout: {description: A shorter deadline than the node's., pattern: &duration '^([1-9][0-9]{0,5}(d|h|m|s|ms))+$', example: 10s}
  query stale: {description: Respond from the node's own state. That needs no majority.}
  query reason: &reason {description: "Why, for the audit trail.", maxLength: 1000, example: planned change}
  query discard: {description: Drop the pending and dead deliveries and abort the jobs that prevent the change.}
  query all_nodes: {description: "Export the records of the whole cluster, or fail. With false, the node exports only those that it stores.", default: true}
  query dry_run: {description: Only show what would change.}
  query only_failed: {description: List only failed attempts in recent_attempts.}
  query force: {description: Allow a change that leaves no spare voter.}
  query order: {description: Which comes first. The default is oldest.}
  query state: {description: "Without it: dead, poison and parked."}
  query key: {description: "The order key. It requires the consumer role."}
  query type: &type {description: "One type of event, or a prefix such as order.*.", pattern: '^[^*]+(\.\*)?$', maxLength: 512}
  query error: &error {description: "A status (404), a range (4xx) or a class.", pattern: '^([1-5](xx|[0-9]{2})|transient|rate-limited|permanent|auth|poison|lease)$'}
  query fingerprint: &fingerprint {description: The cause of a group., pattern: '^[0-9a-f]{8}$'}
  query since: &since
    description: "The earliest time: RFC 3339, or a duration before now such as 2h."
    pattern: &time '^(([0-9]{1,5}(d|h|m|s|ms))+|[0-9]{4}-[0-9]{2}-[0-9]{2}T[0-9:.]+(Z|[+-][0-9]{2}:[0-9]{2}))$'
  query until: &until {description: "The latest time: RFC 3339, or a duration before now such as 2h. It must not be earlier than since.", pattern: *time}
  query limit: {description: The most items in a page., type: integer, minimum: 1, maximum: 1000}
  header traceparent: {description: The W3C trace context for the events that have none of their own.}
  header tracestate: {description: The state that belongs to traceparent.}
  header If-Match: {description: The ETag of an earlier response. The request fails if the channel has changed since.}
  header If-None-Match: {description: "With the value *, the request fails if the channel exists. Other values are ignored."}

operations:
  POST /v1/channels/{channel}/events:
    id: sendAnyFormat
    tag: events
    summary: Send events in any format. The node commits all of them or none
    statuses: [409, 415, 422, 507]
    security: [password]
    headers: &leader [Penstock-Node, Penstock-Leader]
    parameters: &sending
      query source: {description: The source that offset belongs to., minLength: 1, maxLength: 256}
      query partition: {description: The partition that offset belongs to., maxLength: 256}
      query offset: {description: "POSITION:RECORD[:closed], committed with the events. It needs source.", pattern: '^[0-9]{1,20}:[0-9]{1,20}(:closed)?$'}
      query detail: {description: Return the position of each event.}
      header Penstock-Previous-Offset: {description: "POSITION:RECORD at which this request begins. After a restore, it shows whether offset would skip lost events.", pattern: '^[0-9]{1,20}:[0-9]{1,20}(:closed)?$'}
      header Prefer: {description: "With detail, return=minimal replaces the list of events by the position first, if all are new and valid CloudEvents.", example: return=minimal}
      header Idempotency-Key: {description: "Gives plain events the ids KEY/0, KEY/1 and so on, so that a retry is safe.", maxLength: 255, example: order-17}
      header Penstock-Key: {description: The order key of plain events., maxLength: 4096}
      header Penstock-Source: {description: The source of plain events., maxLength: 4096}
      header Penstock-Type: {description: The type of plain events., maxLength: 4096, example: order.paid}
    request:
      application/json: {schema: {description: The data of one event.}, example: {order: 17}}
      application/x-ndjson: {schema: {type: string, format: binary, description: "The data of several events, one on each line."}}
      text/plain: {schema: {type: string, description: One event for each line.}}
      application/cloudevents+json:
        schema: {$ref: '#/components/schemas/CloudEvent'}
        example: &example {specversion: "1.0", id: order-17, source: shop, type: order.paid, data: {order: 17}}
      application/cloudevents-batch+json: &batch {schema: {type: array, items: {$ref: '#/components/schemas/CloudEvent'}}, example: [*example]}
  POST /v1/channels/{channel}/events.json:
    id: sendEvents
    tag: events
    summary: Send an array of CloudEvents. The node commits all of them or none
    statuses: [409, 415, 422, 507]
    security: [password]
    headers: *leader
    parameters: *sending
    request: {application/json: *batch}
  POST /v1/channels/{channel}/inbound:
    id: receiveWebhook
    tag: events
    summary: Take a webhook of another service. Its signature is the credential
    statuses: [401, 403, 409, 415, 507]
    request:
      application/json: {schema: {description: As the other service sends it.}, example: {action: opened}}
      application/x-www-form-urlencoded: {schema: {type: object}}
    response:
      application/json:
        schema:
          anyOf:
            - {$ref: '#/components/schemas/SendResult'}
            - type: object
              description: The response to Zoom's challenge.
              required: [plainToken, encryptedToken]
              properties: {plainToken: {type: string}, encryptedToken: {type: string}}
      text/plain: {schema: {type: string, description: "The response to Slack's challenge. It is empty for a webhook of the schemes slack and shared-secret."}}
  GET /v1/channels/{channel}/inbound: {id: probeInbound, tag: events, statuses: [401], summary: Respond to a service that tests the address before it sends webhooks}
  GET /v1/channels/{channel}/events:
    id: readEventLines
    tag: events
    summary: Read a page of events, one on each line
    statuses: [410]
    headers: &page [Penstock-Next, Penstock-First, Penstock-Applied, Penstock-Missing]
    parameters: &paging
      query from: {description: The header Penstock-Next of the page before. The default is the oldest event., pattern: '^[0-9]{1,18}(\.[0-9]{1,10})?$'}
      query since: {description: Skip the events that were accepted earlier., format: date-time}
      query limit: {description: The most events in a page., type: integer, minimum: 1, maximum: 10000}
      query accepted: {description: "Add the time of acceptance to each event, as penstockaccepted.", type: boolean}
      query wait:
        description: How long to wait for the first event, at most 60s. If none arrives and the node can't confirm that it is current, the response is a 503.
        pattern: *duration
  GET /v1/channels/{channel}/events.json:
    id: readEvents
    tag: events
    summary: Read a page of events as a JSON array
    statuses: [410]
    headers: *page
    parameters: *paging
    response:
      application/json: {schema: {type: array, items: {$ref: '#/components/schemas/StoredEvent'}}}
  GET /v1/channels/{channel}/events/{position}:
    id: getEvent
    tag: events
    summary: Show the event at a position, and its deliveries
    description: >-
      Only consumers get the event itself. A deleted or expired event gets a 410. If a delivery is only shown as resolved,
      raise scan.
    statuses: [410]
    parameters:
      query scan: {description: How long to search the log for outcomes. The default is 200ms., pattern: *duration}
  GET /v1/channels/{channel}/search:
    id: searchEvents
    tag: events
    summary: Find a channel's events, the newest first
    description: >-
      Searches are case-sensitive, and word and field take up to 256 bytes. since and until refer to the time of acceptance.
      For key_from, join the values of key with a slash. A search by delivery includes resolved events that might match.
    statuses: [410]
    parameters:
      query word: {description: "A whole word in the data, or the event's id, key or subject.", example: "4711"}
      query field: {description: A path in the data and its value., example: order=4711, pattern: '^[^=]+='}
      query delivery: {description: The state of the delivery at any emitter.}
      query emitter: {description: Restricts delivery and the listed deliveries to one emitter.}
      query key: {description: The order key.}
      query id: {description: The event's id.}
      query filter: {description: An expression in CEL., example: data.order == 17}
      query limit: {description: The most events in a page., type: integer, minimum: 1, maximum: 500}
      query before: {description: The field next of the page before., pattern: '^[1-9][0-9]{0,17}(\.[0-9]{1,10})?$'}
      query after: {description: The field to_index of an earlier response., type: integer, format: int64, minimum: 0}
  GET /v1/events/{id...}:
    id: explainEvent
    tag: events
    summary: Show where the events with an id are
    description: The lookup stops after half a second or 20 events, and marks the response as incomplete.
    parameters:
      path id: {description: "An event's id, or a webhook-id.", minLength: 1, example: order-17}
      query source: {description: Only the event of this source.}
      query channel: {description: Only events of this channel. The search then reaches further back.}
      query until: {description: "Search back from this time, or from this duration ago. Use searched_back_to of a 404 to look further."}
  POST /v1/lookup:
    id: lookUp
    tag: events
    summary: Find many events or dead letters by their ids
    description: >-
      A request takes up to 1,000 event_ids and 1,000 dead_letter_ids. If the response would have more than 64,000
      deliveries, you get a 400, and need to name an emitter or ask for fewer ids.
    statuses: [404]
    request:
      application/json:
        example: {channel: orders, event_ids: [order-17, order-18]}

  GET /v1/channels:
    id: listChannels
    tag: channels
    summary: List the channels
    parameters: &localByDefault
      query stale: {description: "With false, the response has every committed change, which needs a majority. By default it comes from the node's own state."}
  GET /v1/channels/{channel}: {id: getChannel, tag: channels, summary: Show a channel with its spec, headers: [ETag], parameters: *localByDefault}
  PUT /v1/channels/{channel}:
    id: putChannel
    tag: channels
    summary: Create or change a channel
    statuses: [201, 409, 412]
    headers: [ETag]
    request: &spec
      application/json:
        example: {semantics: at-least-once, order: none, emitters: [{name: billing, kind: webhook, webhook: {url: "https://billing.example/hook"}}]}
  DELETE /v1/channels/{channel}: {id: deleteChannel, tag: channels, summary: Delete a channel, statuses: [409, 412]}
  POST /v1/channels/{channel}/check:
    id: checkConnectors
    tag: channels
    summary: Try the plugins of a spec
    description: Without a spec, it tests the stored one.
    statuses: [409]
    request: *spec
  GET /v1/channels/{channel}/restore: {id: getRestore, tag: channels, summary: Get the progress of a channel's restore}
  POST /v1/channels/{channel}/restore:
    id: beginRestore
    tag: channels
    summary: Reserve the name of a deleted channel or begin its restore
    description: The restore routes use the log's internal format, so run penstock channel restore instead.
    statuses: [409]
  POST /v1/channels/{channel}/restore/events: {id: restoreEvents, tag: channels, summary: Add the next events of a restore, statuses: [409, 507]}
  POST /v1/channels/compare:
    id: compareChannels
    tag: channels
    summary: Find the specs that would change nothing
    description: A request takes up to 16 MiB of specs.
    request:
      application/json:
        example: {channels: [{name: orders, semantics: at-least-once, order: none}]}
  POST /v1/channels/{channel}/preview:
    id: previewTransforms
    tag: channels
    summary: Show what emitters would send
    description: Data is truncated at 32 KiB, and the response is marked incomplete after one second or 512 KiB.
    statuses: [410]
    request:
      application/json:
        example: {emitters: [{name: slack, transform: '{"text": data.name}'}], sample: {data: {name: Ada}}}
  GET /v1/ledgers: {id: listLedgers, tag: channels, summary: Count the events of all channels by state}
  GET /v1/channels/{channel}/ledger: {id: getLedger, tag: channels, summary: Count a channel's events by state}

  GET /v1/channels/{channel}/sources: {id: listSources, tag: sources, summary: List the sources of a channel}
  GET /v1/channels/{channel}/offsets: {id: listOffsets, tag: sources, summary: List the source offsets of a channel}
  GET /v1/channels/{channel}/offsets/{source}/{partition}:
    id: getOffset
    tag: sources
    summary: Show one source offset
    parameters:
      path source: {description: The source that the producer has named., minLength: 1, maxLength: 256, example: erp}
  POST /v1/channels/{channel}/offsets/release:
    id: releaseOffsets
    tag: sources
    summary: Let held-back offsets move again
    description: Without partition, it releases all offsets of the source. You get a 409 if none is held back.
    statuses: [409]
  POST /v1/offsets/publish: {id: publishOffsets, tag: sources, summary: Bring the offsets table up to date, statuses: [409]}
  POST /v1/sources/{channel}/{source}/pause: {id: pauseSource, tag: sources, summary: Stop reading from a source, statuses: [409]}
  POST /v1/sources/{channel}/{source}/resume: {id: resumeSource, tag: sources, summary: End the pause of a source, statuses: [409]}
  POST /v1/sources/{channel}/{source}/skip: {id: skipGap, tag: sources, summary: Let a source go on after a gap, statuses: [409]}
  POST /v1/sources/{channel}/{source}/retry: {id: retryGap, tag: sources, summary: Let a source check its gap again, statuses: [409]}

  GET /v1/emitters: {id: listEmitters, tag: emitters, summary: List the emitters with their states, statuses: [404]}
  GET /v1/emitters/{channel}/{emitter}: {id: getEmitter, tag: emitters, summary: Show an emitter with its findings}
  POST /v1/emitters/{channel}/{emitter}/retry:
    id: retryEmitter
    tag: emitters
    summary: Try the destination and the parked keys now
    description: It doesn't wait for the result. A paused emitter gets a 409.
    statuses: [409]
  POST /v1/emitters/{channel}/{emitter}/test:
    id: testEmitter
    tag: emitters
    summary: Send a marked request to the destination
    description: >-
      A webhook gets a penstock.test event, and other destinations are checked without writing to them. A failed test gets a
      200 in which ok is false. Sending a sample also requires the producer role.
    statuses: [409]
  POST /v1/emitters/{channel}/{emitter}/move:
    id: moveQueue
    tag: emitters
    summary: Start a task that moves the waiting events of a queue
    statuses: [409]
    request: {application/json: {example: {rate: 50/s, reason: the workers are fixed}}}
  POST /v1/emitters/{channel}/{emitter}/purge:
    id: purgeEmitter
    tag: emitters
    summary: Discard the pending events of an emitter
    description: >-
      A purge with a selection gets a 409 unless the emitter is paused, and a 503 until its last attempts have ended. It
      also gets a 409 if the pause keeps the emitter from evaluating its filter.
    statuses: [409]
    request: {application/json: {example: {type: order.test, dry_run: true, reason: test orders}}}
  POST /v1/emitters/{channel}/{emitter}/pause: {id: pauseEmitter, tag: emitters, summary: Stop all attempts of an emitter, statuses: [409]}
  POST /v1/emitters/{channel}/{emitter}/resume: {id: resumeEmitter, tag: emitters, summary: End the pause of an emitter, statuses: [409]}

  GET /v1/dlq:
    id: listDeadLetters
    tag: dlq
    summary: List the selected dead letters
    description: >-
      A parked batch is one item, and matches since and until by its first failure. A page with events may end before its
      limit, so follow next.
    statuses: [404]
    parameters:
      query after: {description: The field next of the page before., pattern: '^[0-9]{1,18}\.[0-9]{1,18}\.[0-9]{1,18}$'}
      query events: {description: "Add the id, the source and the type of each event.", type: boolean}
  GET /v1/dlq/groups: {id: groupDeadLetters, tag: dlq, summary: Count the selected dead letters by cause, statuses: [404]}
  GET /v1/dlq/export:
    id: exportDeadLetters
    tag: dlq
    summary: "Download the records of dead letters, one on each line"
    description: >-
      You must read each part within 30 seconds. If an emitter's owner is down or lacks records, you get a 503 that names
      the node, and can retry after a minute.
    statuses: [404]
  GET /v1/dlq/{id}:
    id: getDeadLetter
    tag: dlq
    summary: Show a dead letter with its failures
    parameters:
      path id: {description: The id of a dead letter., pattern: &hex '^[0-9a-f]{32}$', example: &letter 80ea543e87d069daa177e0d2d3f671f4}
  POST /v1/dlq/replay:
    id: replayDeadLetters
    tag: dlq
    summary: Send up to 50 dead letters again, and wait for the results
    description: >-
      The results are in the order of the request. The status is forbidden if the emitter is paused, the channel is
      at-most-once, the event is still invalid and force is not set, or the filter excludes it. An id is not_found unless it
      is open or among the last 32,768 resolved ones. A timeout can be at most 20s.
    statuses: [409]
    request: {application/json: {example: {ids: [*letter], reason: the destination is fixed}}}
  POST /v1/dlq/discard:
    id: discardDeadLetters
    tag: dlq
    summary: Give up on up to 50 dead letters. This needs a reason
    statuses: [409]
    request: {application/json: {example: {ids: [*letter], reason: a test order}}}
  POST /v1/dlq/discard/selected:
    id: discardSelected
    tag: dlq
    summary: Give up on the selected dead letters of an emitter
    description: >-
      A request discards up to 20,000 dead letters, newest first. With a state, you get a 409 if only a part of a parked
      batch is selected.
    statuses: [404, 409]
    request: {application/json: {example: {channel: orders, emitter: billing, type: order.test, reason: test orders}}}

  POST /v1/channels/{channel}/cancel:
    id: cancelEvent
    tag: delayed
    summary: Cancel a delayed event by the id that its producer gave it
    description: >-
      It cancels the event at every emitter that has a delay, and gets a 409 if there is none. After a 503, some events may
      already be cancelled, so repeat the request until it succeeds.
    statuses: [409]
    request: {application/json: {example: {source: /shop, id: reminder-1042}}}
  GET /v1/channels/{channel}/delayed:
    id: listDelayed
    tag: delayed
    summary: List the events that are not due, the next one first
    description: >-
      Pages can be empty, so continue until there is no next. The node reads ahead, so later pages can lack events that were
      accepted meanwhile, or show due times from before a change to the emitter. A paused emitter gets a 409.
    statuses: [409]
    parameters:
      query after: {description: The field next of the previous page., pattern: '^[0-9]{1,19}(\.[0-9]{1,19}){2,4}$'}
      query limit: {description: The most events in a page., type: integer, minimum: 1, maximum: 20000}
      query since: {description: "Only events accepted since this time, or since this long ago.", example: 2h}
      query until: {description: "Only events accepted until this time, or until this long ago.", example: 1h}
  POST /v1/delayed/{id}/send:
    id: sendDelayed
    tag: delayed
    summary: Send a delayed event now
    description: The result has the same statuses as a replay.
    parameters: &delayed
      path id: {description: The id of a delayed event., pattern: "^delayed-[0-9]+-[0-9]+-[0-9]+$", example: delayed-7-8-1042}
  POST /v1/delayed/{id}/cancel:
    id: cancelDelayed
    tag: delayed
    summary: Cancel a delayed event
    parameters: *delayed
    request: {application/json: {example: {reason: the booking was cancelled}}}
  POST /v1/emitters/{channel}/{emitter}/delayed/cancel:
    id: cancelSelected
    tag: delayed
    summary: Take one step in cancelling the selected delayed events of an emitter
    request: {application/json: {example: {type: booking.test, reason: test bookings}}}

  GET /v1/jobs: {id: listJobs, tag: jobs, summary: List the replay jobs}
  POST /v1/jobs:
    id: startJob
    tag: jobs
    summary: Start a job that replays any number of events
    statuses: [404, 409]
    request: {application/json: {example: {kind: dead_letters, channel: orders, emitter: billing, rate: 50/s}}}
  GET /v1/jobs/{id}:
    id: getJob
    tag: jobs
    summary: Show a job with its failures
    parameters: &job
      path id: {description: The id of a job., pattern: *hex, example: 42d1ad1e003847df81d50af26c263811}
  POST /v1/jobs/{id}/pause: {id: pauseJob, tag: jobs, summary: Pause a job, statuses: [409], parameters: *job}
  POST /v1/jobs/{id}/resume: {id: resumeJob, tag: jobs, summary: End the pause of a job, statuses: [409], parameters: *job}
  POST /v1/jobs/{id}/cancel: {id: cancelJob, tag: jobs, summary: End a job, statuses: [409], parameters: *job}

  GET /v1/cluster: {id: getCluster, tag: cluster, summary: Show the members and this node's log}
  GET /v1/cluster/members: {id: listMembers, tag: cluster, summary: List the members}
  POST /v1/cluster/members:
    id: addMember
    tag: cluster
    summary: Add a member, with or without a vote
    statuses: [404, 409]
    request: {application/json: {example: {id: n4, suffrage: voter}}}
  DELETE /v1/cluster/members/{id}: {id: removeMember, tag: cluster, summary: Remove a member, statuses: [409]}
  POST /v1/cluster/members/{id}/demote: {id: demoteMember, tag: cluster, summary: Take a member's vote away, statuses: [409]}
  POST /v1/cluster/members/{id}/replace: {id: replaceMember, tag: cluster, summary: Give a member that has lost its disk its vote back, statuses: [409]}
  POST /v1/cluster/transfer:
    id: transferLeadership
    tag: cluster
    summary: Make another node the leader
    description: >-
      Every refusal gets a 409. After an unknown outcome, don't repeat a request without to, because the leadership would
      move again.
    statuses: [404, 409]
  POST /v1/cluster/snapshot: {id: takeSnapshot, tag: cluster, summary: Write a snapshot on this node, statuses: [409]}
  POST /v1/cluster/backup:
    id: takeBackup
    tag: cluster
    summary: Download a backup
    description: The backup is encrypted if the node has keys.
    response: {application/octet-stream: {schema: {type: string, format: binary}}}
  POST /v1/cluster/backup/start:
    id: startBackup
    tag: cluster
    summary: Start a full backup to the bucket
    description: It doesn't wait for the backup, and gets a 409 unless backup.s3 is set.
    statuses: [409]
  POST /v1/cluster/confirm-time:
    id: confirmTime
    tag: cluster
    summary: Confirm that the clocks are right after a jump of more than seven days
    description: You get a 409 unless a majority of the clocks agree.
    statuses: [409]
  POST /v1/cluster/resume:
    id: resumeCluster
    tag: cluster
    summary: End the hold after a restore or a recovery
  PUT /v1/cluster/dedup:
    id: limitDedup
    tag: cluster
    summary: Limit the memory for the ids of all channels
    description: You get a 409 if the channels whose dedup.on_full is reject already need more.
    statuses: [409]
    request: {application/json: {example: {bound: 2GiB}}}

  GET /v1/status:
    id: getStatus
    tag: status
    summary: Say what is wrong with the cluster
    description: >-
      It works without a leader, and waits up to a second for the other nodes. Match findings by kind, because their wording
      may change.
    parameters:
      query top: {description: "The most channels, emitters and sources. The default is 10.", type: integer, minimum: 0, maximum: 1000}
      query channel: {description: "Only these channels: a name, or a pattern such as growth.*.", pattern: '^[a-z0-9._-]{1,63}[*]?$|^[*]$', example: orders}
  GET /v1/history:
    id: getHistory
    tag: status
    summary: Show the rates of the cluster, a channel or an emitter
    statuses: [404]
    parameters:
      query last: {description: The span of time. The default is 1h.}
  GET /v1/audit:
    id: listAuditRecords
    tag: status
    summary: Read the audit trail
    parameters:
      query after: {description: The field next of the page before., type: integer, format: int64, minimum: 0}
      query before: {description: The field before of the page before., type: integer, format: int64, minimum: 0}
      query open: {description: Only the actions without an outcome.}
      query action: {description: "One action, a prefix such as dlq.*, or a word such as pause. One that does not exist gets 400.", example: dlq.*}
      query actor: {description: The name of a caller.}
      query target: {description: "A channel, a node, an id, or a prefix such as eu-*."}
      query result: {description: The outcome.}
  GET /v1/tokens: {id: listTokens, tag: status, summary: List the tokens with their expiry and last use}
  GET /v1/whoami: {id: whoAmI, tag: status, summary: Show the caller's name and roles}
  GET /healthz:
    id: getLiveness
    tag: status
    summary: Check that the process is alive
    description: It succeeds while the node starts, and fails if a filter is stuck.
  GET /readyz:
    id: getReadiness
    tag: status
    summary: Check that the node can serve
    description: >-
      With the header Penstock-Await set to history, a starting node also waits for history that only one member has.
  GET /metrics: {id: getMetrics, tag: status, summary: Read the metrics for Prometheus}
  GET /openapi.yaml: {id: getOpenAPI, tag: status, summary: Download this document}

# These keywords are added to the schema of a Go type, or to one of its properties.
refine:
  Problem.committed: {enum: ["no", unknown]}
  Caller.credential: {enum: [token, oidc, cert, none]}
  GrantedRole.role: {enum: [producer, consumer, worker, viewer, operator, admin]}
  Channel.spec: &object {type: object, additionalProperties: true}
  Applied.spec: *object
  ChannelPreview.changes: {nullable: true}
  SourceList.sources: {nullable: true}
  Source.state: &sourceState {enum: [starting, running, waiting, failing, paused, unknown]}
  ChannelSource.state: *sourceState
  Emitter.state: &emitterState {enum: [ok, failing, slowed, behind, dropping, parked, down, blocked, paused, unknown]}
  EmitterDetail.state: *emitterState
  Event.event: {$ref: '#/components/schemas/CloudEvent'}
  Delivery.state: {enum: [pending, delivered, filtered, dead, poison, discarded, lost, resolved, not-started]}
  DeadLetter.state: {enum: [dead, poison, parked, retrying]}
  Cancellation.status: {enum: [cancelled, too_late, not_pending]}
  Group.state: &letterState {enum: [dead, poison, parked, retrying]}
  ResolvedLetter.state: {enum: [replayed, discarded, filtered]}
  ActionStatus.status: {enum: [delivered, discarded, failed, not_sent, not_found, resolved, in_progress, forbidden, unknown, filtered, would_replay, would_filter, would_discard]}
  Job.kind: {enum: [dead_letters, delivered, move]}
  Job.state: &jobState {enum: [running, paused, cancelled, done, aborted]}
  JobChanged.state: *jobState
  Finding.severity: {enum: [critical, warning]}
  Node.state: {enum: [ready, not ready, silent]}
  Health.status: {enum: [ok, ready]}

  ReasonRequest.reason: *reason
  CancelSelectedRequest.type: *type
  CancelSelectedRequest.since: *since
  CancelSelectedRequest.until: *until
  CancelSelectedRequest.reason: *reason
  ActionRequest: {required: [ids]}
  ActionRequest.ids: {minItems: 1, maxItems: 50, items: {type: string, pattern: *hex}}
  ActionRequest.reason: *reason
  DiscardRequest: {required: [channel, emitter]}
  DiscardRequest.channel: *channel
  DiscardRequest.emitter: *emitter
  DiscardRequest.state: *letterState
  DiscardRequest.type: *type
  DiscardRequest.error: *error
  DiscardRequest.fingerprint: *fingerprint
  DiscardRequest.since: *since
  DiscardRequest.until: *until
  JobRequest: {required: [kind, channel, emitter]}
  JobRequest.kind: {enum: [dead_letters, delivered]}
  JobRequest.channel: *channel
  JobRequest.emitter: *emitter
  JobRequest.state: {enum: [dead, poison, parked], description: "Without it: all three."}
  JobRequest.type: *type
  JobRequest.error: *error
  JobRequest.fingerprint: *fingerprint
  JobRequest.since: *since
  JobRequest.until: *until
  JobRequest.to: {pattern: *name}
  JobRequest.rate: *rate
  JobRequest.reason: *reason
  MoveRequest.rate: *rate
  MoveRequest.reason: *reason
  MemberRequest: {required: [id]}
  MemberRequest.id: {pattern: *name}
  MemberRequest.suffrage: {enum: [nonvoter, voter]}
  DedupRequest: {required: [bound]}

  SpecChannel: {required: [semantics, order], description: docs/reference/channels.md explains each key.}
  SpecChannel.name: {pattern: *name, description: "If it is given, it must be the name in the path."}
  SpecSource.name: {pattern: *name}
  SpecEmitter.name: {pattern: *name}
