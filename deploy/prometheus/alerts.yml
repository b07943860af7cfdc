# Each alert has its entry in docs/operate/alerts.md, and its test in alerts_test.yml.
groups:
  # The nodes decide what is wrong, and for how long it must be so. Each node exports the findings of the whole cluster.
  # The kinds that these two rules leave out have rules of their own below.
  - name: penstock-findings
    rules:
      - alert: PenstockCriticalFinding
        expr: 'max by (job, kind, channel, emitter, source, node) (penstock_finding{severity="critical",kind!="elected-in-doubt"})'
        labels:
          severity: critical
        annotations:
          summary: '{{ $labels.kind }}{{ with $labels.channel }} at {{ . }}{{ end }}{{ with or $labels.emitter $labels.source }}/{{ . }}{{ end }}{{ with $labels.node }} on {{ . }}{{ end }}'
          description: "Run penstock status. It has the cause, the figures and the next command."
          runbook: 'docs/operate/findings.md#{{ $labels.kind }}'
      - alert: PenstockWarningFinding
        expr: 'max by (job, kind, channel, emitter, source, node) (penstock_finding{severity="warning",kind!~"dead-letters|poison|frequent-takeovers"})'
        for: 5m
        labels:
          severity: warning
        annotations:
          summary: '{{ $labels.kind }}{{ with $labels.channel }} at {{ . }}{{ end }}{{ with or $labels.emitter $labels.source }}/{{ . }}{{ end }}{{ with $labels.node }} on {{ . }}{{ end }}'
          description: "Run penstock status. It has the cause, the figures and the next command."
          runbook: 'docs/operate/findings.md#{{ $labels.kind }}'

  # What a node cannot know, or forgets when it restarts. Change the job's name if yours differs.
  - name: penstock-nodes
    rules:
      - alert: PenstockUnreachable
        expr: 'absent(up{job="penstock"} == 1)'
        for: 1m
        labels:
          severity: critical
        annotations:
          summary: 'No node can be scraped'
          description: "The nodes are down, are unreachable or reject the scraper's token. No other alert can fire."
          runbook: docs/operate/alerts.md#penstockunreachable
      - alert: PenstockNodeNotScraped
        expr: 'up{job="penstock"} == 0'
        for: 5m
        labels:
          severity: warning
        annotations:
          summary: '{{ $labels.instance }} cannot be scraped'
          description: "The node is down, is unreachable or rejects the scraper's token."
          runbook: docs/operate/alerts.md#penstocknodenotscraped
      - alert: PenstockNodeRestarting
        expr: 'max by (instance) (changes(process_start_time_seconds{job="penstock"}[15m])) > 3'
        labels:
          severity: warning
        annotations:
          summary: '{{ $labels.instance }} keeps restarting'
          description: "It has started more than three times in 15 minutes, and forgets some findings each time."
          runbook: docs/operate/alerts.md#penstocknoderestarting
      - alert: PenstockElectedInDoubt
        expr: "max by (instance) (penstock_cluster_doubt_elections_total > (penstock_cluster_doubt_elections_total offset 1d or penstock_cluster_doubt_elections_total * 0)) > 0"
        labels:
          severity: critical
        annotations:
          summary: "Nodes in doubt elected the longest log"
          description: "Several disks were damaged at once, and {{ $labels.instance }} voted although its log may be incomplete. Entries that the damaged nodes had acknowledged may be lost."
          runbook: docs/operate/alerts.md#penstockelectedindoubt
      - alert: PenstockBucketTakeOvers
        expr: "max by (instance) (changes(penstock_bucket_epoch[15m])) > 4"
        for: 0m
        labels:
          severity: warning
        annotations:
          summary: "{{ $labels.instance }} sees frequent take-overs"
          description: "Each one interrupts ingest for several seconds."
          runbook: docs/operate/alerts.md#penstockbuckettakeovers

  # Depth, age and rate are separate signals, for dead letters and for poison. Adjust their thresholds to your traffic.
  - name: penstock-dead-letters
    rules:
      - alert: PenstockDeadLetterDepth
        expr: "max by (channel, emitter) (penstock_fsm_dead_deliveries) > 100"
        for: 10m
        labels:
          severity: warning
        annotations:
          summary: "More than 100 open dead letters at {{ $labels.channel }}/{{ $labels.emitter }}"
          description: "Deliveries ran out of retries or were rejected permanently. Replay or discard them."
          runbook: docs/operate/alerts.md#penstockdeadletterdepth
      - alert: PenstockDeadLetterAge
        expr: "max by (instance) (penstock_dlq_oldest_seconds) > 86400"
        for: 5m
        labels:
          severity: warning
        annotations:
          summary: "The oldest dead letter on {{ $labels.instance }} is over a day old"
          description: "The log must keep the event of a dead letter until you replay or discard it."
          runbook: docs/operate/alerts.md#penstockdeadletterage
      - alert: PenstockDeadLetterMaxAge
        expr: "max by (instance) (penstock_dlq_oldest_seconds > penstock_dlq_max_age_seconds and penstock_dlq_max_age_seconds > 0) > 0"
        for: 5m
        labels:
          severity: warning
        annotations:
          summary: "The oldest dead letter on {{ $labels.instance }} is past dead_letter.max_age"
          description: "With overflow: block, old dead letters are not dropped. Replay or discard them."
          runbook: docs/operate/alerts.md#penstockdeadlettermaxage
      - alert: PenstockDeadLetterRate
        expr: "sum by (channel, emitter) (rate(penstock_emit_deliveries_total{outcome=\"dead\"}[3m])) > 0.1"
        for: 5m
        labels:
          severity: warning
        annotations:
          summary: "Deliveries become dead letters at {{ $labels.channel }}/{{ $labels.emitter }}"
          description: "More than one delivery every ten seconds becomes a dead letter."
          runbook: docs/operate/alerts.md#penstockdeadletterrate
      - alert: PenstockPoisonDepth
        expr: "max by (channel, emitter) (penstock_fsm_poison_deliveries) > 0"
        for: 5m
        labels:
          severity: warning
        annotations:
          summary: "Poison events at {{ $labels.channel }}/{{ $labels.emitter }}"
          description: "These events cannot be encoded, violate the schema, have an unknown type or make the filter or transform fail. They are never retried automatically."
          runbook: docs/operate/alerts.md#penstockpoisondepth
      - alert: PenstockPoisonAge
        expr: "max by (instance) (penstock_poison_oldest_seconds) > 86400"
        for: 5m
        labels:
          severity: warning
        annotations:
          summary: "The oldest poison event on {{ $labels.instance }} is over a day old"
          description: "The log must keep a poison event until you replay or discard it."
          runbook: docs/operate/alerts.md#penstockpoisonage
      - alert: PenstockPoisonAccepted
        expr: 'sum by (instance) (increase(penstock_node_ingest_events_total{result="poisoned"}[15m])) > 0'
        labels:
          severity: warning
        annotations:
          summary: "{{ $labels.instance }} accepted invalid events as poison"
          description: "A signed webhook or another event could not be used. Its raw bytes are kept."
          runbook: docs/operate/alerts.md#penstockpoisonaccepted
      - alert: PenstockPoisonRate
        expr: "sum by (channel, emitter) (rate(penstock_emit_deliveries_total{outcome=\"poison\"}[3m])) > 0.1"
        for: 5m
        labels:
          severity: critical
        annotations:
          summary: "Events become poison at {{ $labels.channel }}/{{ $labels.emitter }}"
          description: "A producer keeps sending events that the channel cannot deliver, or for which the filter or transform fails."
          runbook: docs/operate/alerts.md#penstockpoisonrate
