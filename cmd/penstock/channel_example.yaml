# Channels for `penstock channel apply -f FILE`. A value after a key that is commented out is its default.
# Durations and sizes carry their unit: 500ms, 10m, 1h30m; 512B, 8MiB, 10GiB. docs/channels.md explains every field.
channels:
  - name: orders                   # 1 to 63 of a-z 0-9 . _ -
    semantics: at-least-once       # at-most-once | at-least-once | exactly-once; must be said
    order: key                     # none | key | total; must be said
    # on_key_failure: park         # park | skip: what a key does behind an event that cannot be delivered
    # source: /channels/orders     # of plain JSON that is no CloudEvent
    # type: penstock.event         # likewise
    # types: []                    # the event types taken; empty is any
    # on_invalid: reject           # reject | poison: what becomes of an event of another type
    # dedup:
    #   window: 10m                # how long a producer's ids are remembered
    #   max_keys: 0                # and how many of them; 0 is as many as the cluster has memory for
    #   on_full: shorten           # refuse | shorten: new ids get 429, or the oldest are forgotten early
    # retention:
    #   keep: 1h                   # how long resolved events stay readable, if there is room
    #   max_unresolved: 10GiB      # undelivered bytes of an emitter from which on new events get 429
    emitters:
      - name: billing
        kind: webhook              # webhook | file | stdout
        # start: latest            # latest | earliest | an index of the log
        # idempotent_by: event-id  # event-id | compaction-id | none: what the destination recognises a repeat by
        # concurrency: 16          # attempts in flight
        webhook:
          url: https://billing.example.com/events
          # timeout: 15s           # of one attempt
          secrets:                 # one or two, by reference only; the value has the form whsec_BASE64
            - ${env:PENSTOCK_SECRET_BILLING}
          headers:
            Authorization: Bearer ${file:/etc/penstock/secrets/billing-token}
          # deny_private: false    # true: refuse to connect to an address that is not public
        # classes: {"404": transient}  # what a status means, where it is not the usual
        # batch: {events: 1, bytes: 0, linger: 0s}  # more events: several in one request
        # retry:
        #   ttl: 30m               # from the first failed attempt; then dead letter
        #   max_attempts: 0        # 0: no limit of that kind
        #   backoff: {min: 1s, max: 5m, jitter: 0.2}
        # dead_letter:
        #   max_retries: 5         # scheduled replays of one dead letter
      - name: archive
        kind: file
        start: earliest
        file:
          directory: archive       # in the data directory of the node that owns the emitter, or absolute
        # batch: {events: 10000, bytes: 8MiB, linger: 1s}  # one file each
