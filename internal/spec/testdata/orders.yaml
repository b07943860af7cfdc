channels:
  - name: orders
    semantics: at-least-once        # at-most-once | at-least-once | exactly-once
    order: key                      # none | key (CloudEvents partitionkey, else subject) | total
    on_key_failure: park
    dedup: {window: 10m, max_keys: 10M, on_full: reject}
    types: []
    on_invalid: reject
    retention: {keep: 1h, max_unresolved: 10GiB}
    emitters:
      - name: billing
        kind: webhook
        start: latest
        idempotent_by: event-id
        batch: {events: 1, linger: 0s}
        webhook:
          url: https://billing.example/events?a=1&b=2
          secrets: ["${file:/run/secrets/billing}", "${env:BILLING_OLD}"]
          timeout: 15s
          classify: 'response.status == 404 ? "transient" : null'
          headers: {Authorization: "Bearer ${env:BILLING_TOKEN}"}
        retry: {ttl: 30m, max_attempts: 0, backoff: {min: 1s, max: 5m, jitter: 0.2}}
        dead_letter: {max_retries: 5}
      - {name: archive, kind: file, start: earliest, retry: {ttl: 30m}, file: {directory: archive/orders}}
