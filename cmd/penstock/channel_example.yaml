# Channels for `penstock channel apply -f FILE`. Keys that are commented out show their defaults.
# Durations and sizes need a unit: 500ms, 10m, 1h30m; 512B, 8MiB, 10GiB. docs/reference/channels.md explains every field.
channels:
  - name: orders                   # 1 to 63 of a-z 0-9 . _ -
    semantics: at-least-once       # at-most-once | at-least-once | exactly-once; required
    order: key                     # none | key | total; required
    key_from: [/customer]          # fields of the data that form the order key, unless the event brings its own
    on_missing_key: reject         # reject | unordered: how order key treats an event without a key
    # on_key_failure: park         # park | skip: whether later events of a key wait for a failing event
    # source: /channels/orders     # CloudEvents source given to plain JSON
    # type: penstock.event         # CloudEvents type given to plain JSON
    # type_from: ""                # a field that gives plain JSON its type, such as /status
    # split: ""                    # an array whose elements are the events, such as /alerts; / is the whole body
    # types: []                    # accepted event types; empty accepts all
    # on_invalid: reject           # reject | poison: how to handle invalid events
    # dedup:
    #   window: 10m                # how long a producer's ids are remembered
    #   max_keys: 0                # maximum number of ids; 0 means only the cluster's memory limit applies
    #   on_full: shorten           # reject | shorten: new ids get 429, or the oldest are forgotten early
    # silent_after: 0s             # no event for this long is a critical finding; 0s is never
    # accept_warnings: [duplicates]  # example: the sender repeats its events on purpose
    # retention:
    #   keep: 72h                  # how long resolved events stay readable, if there is space
    #   max_unresolved: 0          # limit of one emitter's backlog; 0 is three quarters of the log
    emitters:
      - name: billing
        kind: webhook              # webhook | file | stdout | plugin | queue
        # start: latest            # latest | earliest | an index of the log
        # idempotent_by: event-id  # event-id | compaction-id | none: how the destination detects duplicates
        # concurrency: 16          # attempts in flight
        webhook:
          url: https://billing.example.com/events
          # timeout: 15s           # for one attempt
          secrets:                 # one or two references to signing keys (whsec_BASE64)
            - ${env:PENSTOCK_SECRET_BILLING}
          headers:
            Authorization: Bearer ${file:/etc/penstock/secrets/billing-token}
          # Instead of this header, oauth2 or aws can sign in. See docs/guides/sign-in.md.
          # mode: plain            # example: only the data, without ce-* headers
          # content_type: application/merge-patch+json  # example: needs mode: plain; a form or text also needs a transform
          # method: PUT            # example: instead of POST
          # path: '["orders", data.id]'  # example: segments that are appended to the url
          # header_from: {Idempotency-Key: 'sha256(json(["EMITTER", event.source, event.id]))'}  # example: headers from the event
          # fields: {/api_key: "${env:PENSTOCK_SECRET_KEY}"}  # example: a secret in the body; needs mode: plain
          # classify: 'response.body.ok ? "success" : "permanent"'  # example: an API that reports failures inside a 200
          # scheme: github         # example: sign like GitHub, for an unchanged handler
          # deny_private: false    # true: do not connect to an address that is not public
        # types: [order.*]         # example: only these event types
        # filter: data.amount > 0  # example: only events for which this CEL expression is true
        # transform: '{"id": data.id}'  # example: deliver the value of this CEL expression as the data
        # delay: 24h               # example: send each event this long after its commit; at most 30d
        # Instead of delay, deliver_at can take the time from the event. See docs/guides/later.md.
        # expire_after: 1h         # example: discard an event that is undelivered this long after it was due
        # late_after: 0s           # how long a due event may wait before the emitter is behind; 0s is usually 3m
        # accept_warnings: [no-match]  # example: a filter that rarely matches is no mistake
        # draining: false          # true: take no new events, deliver the rest, then leave
        # batch: {events: 1, bytes: 0, linger: 0s}  # raise events to send several per request
        # retry:
        #   ttl: 75h               # from the first failed attempt; then dead letter
        #   max_attempts: 0        # 0: no limit
        #   backoff: {min: 1s, max: 5m, jitter: 0.2}
        # dead_letter:
        #   max_retries: 5         # further attempts at a dead letter or parked event
      - name: archive
        kind: file
        start: earliest
        file:
          directory: archive       # in the data directory of the node that owns the emitter, or absolute
        accept_warnings: [local-files]  # those files are lost with that node; use shared storage instead
        # batch: {events: 10000, bytes: 8MiB, linger: 1s}  # one file per batch
