# Each alert is tested with one series that fires it and one that does not.
rule_files: [alerts.yml]
evaluation_interval: 1m
tests:
  - interval: 1m
    name: PenstockCriticalFinding fires once for the cluster, and once for each silent node
    input_series:
      - series: 'penstock_finding{job="p",instance="a",kind="destination-down",severity="critical",problem="delivery",channel="c",emitter="e"}'
        values: '1x9'
      - series: 'penstock_finding{job="p",instance="b",kind="destination-down",severity="critical",problem="delivery",channel="c",emitter="e"}'
        values: '1x9'
      - series: 'penstock_finding{job="p",instance="a",kind="node-silent",problem="node",severity="critical",node="n2"}'
        values: '1x9'
      - series: 'penstock_finding{job="p",instance="a",kind="node-silent",problem="node",severity="critical",node="n3"}'
        values: '1x9'
    alert_rule_test:
      - eval_time: 2m
        alertname: PenstockCriticalFinding
        exp_alerts:
          - exp_labels: {job: p, severity: critical, problem: delivery, channel: c, emitter: e}
            exp_annotations:
              summary: "c/e: The destination is down, so events are waiting."
              description: "Run penstock status for the cause, the figures and the next command. The alert ends about five minutes after the finding."
              runbook_url: https://penstock.example/docs/operate/runbook.html#destination-down
          - exp_labels: {job: p, severity: critical, problem: node, node: n2}
            exp_annotations:
              summary: "A node is not responding. (n2)"
              description: "Run penstock status for the cause, the figures and the next command. The alert ends about five minutes after the finding."
              runbook_url: https://penstock.example/docs/operate/runbook.html#node-silent
          - exp_labels: {job: p, severity: critical, problem: node, node: n3}
            exp_annotations:
              summary: "A node is not responding. (n3)"
              description: "Run penstock status for the cause, the figures and the next command. The alert ends about five minutes after the finding."
              runbook_url: https://penstock.example/docs/operate/runbook.html#node-silent
  - interval: 15s
    name: PenstockCriticalFinding fires for a leader that keeps disappearing
    input_series:
      - series: 'penstock_finding{job="p",instance="a",kind="no-leader",severity="critical",problem="no-leader",node="n1"}'
        values: '1x3 stale _x5 1x3 stale _x5 1x3 stale _x5 1x3 stale _x5'
    promql_expr_test:
      - expr: max(max_over_time(ALERTS{alertname="PenstockCriticalFinding",alertstate="firing"}[10m]))
        eval_time: 10m
        exp_samples: [{labels: '{}', value: 1}]
  - interval: 15s
    name: PenstockCriticalFinding lets one slow election pass
    input_series:
      - series: 'penstock_finding{job="p",instance="a",kind="no-leader",severity="critical",problem="no-leader",node="n1"}'
        values: '1x5 stale'
    promql_expr_test:
      - expr: max(max_over_time(ALERTS{alertname="PenstockCriticalFinding",alertstate="firing"}[10m]))
        eval_time: 10m
        exp_samples: []
  - interval: 1m
    name: PenstockCriticalFinding keeps its labels when the kind and the node change
    input_series:
      - series: 'penstock_finding{job="p",instance="a",kind="destination-down",severity="critical",problem="delivery",channel="c",emitter="e"}'
        values: '1 1 1 stale'
      - series: 'penstock_finding{job="p",instance="a",kind="emitter-blocked",severity="critical",node="n2",problem="delivery",channel="c",emitter="e"}'
        values: '_ _ _ 1 1'
    alert_rule_test:
      - eval_time: 2m
        alertname: PenstockCriticalFinding
        exp_alerts:
          - exp_labels: {job: p, severity: critical, problem: delivery, channel: c, emitter: e}
            exp_annotations:
              summary: "c/e: The destination is down, so events are waiting."
              description: "Run penstock status for the cause, the figures and the next command. The alert ends about five minutes after the finding."
              runbook_url: https://penstock.example/docs/operate/runbook.html#destination-down
      - eval_time: 3m
        alertname: PenstockCriticalFinding
        exp_alerts:
          - exp_labels: {job: p, severity: critical, problem: delivery, channel: c, emitter: e}
            exp_annotations:
              summary: "c/e: The emitter is blocked inside Penstock, and delivers nothing. (n2)"
              description: "Run penstock status for the cause, the figures and the next command. The alert ends about five minutes after the finding."
              runbook_url: https://penstock.example/docs/operate/runbook.html#emitter-blocked
  - interval: 1m
    name: PenstockCriticalFinding describes the critical finding, not a warning about the same problem
    input_series:
      - series: 'penstock_finding{job="p",instance="a",kind="channel-silent",severity="critical",problem="ingest",channel="c"}'
        values: '1x9'
      - series: 'penstock_finding{job="p",instance="a",kind="outcomes-changed",severity="warning",problem="ingest",channel="c"}'
        values: '1x9'
    alert_rule_test:
      - eval_time: 2m
        alertname: PenstockCriticalFinding
        exp_alerts:
          - exp_labels: {job: p, severity: critical, problem: ingest, channel: c}
            exp_annotations:
              summary: "c: The channel has received no events for longer than its silent_after."
              description: "Run penstock status for the cause, the figures and the next command. The alert ends about five minutes after the finding."
              runbook_url: https://penstock.example/docs/operate/runbook.html#channel-silent
  - interval: 15s
    name: PenstockCriticalFinding is quiet for a node that comes back, a moment of lateness, and a warning
    input_series:
      - series: 'penstock_finding{job="p",instance="a",kind="node-silent",severity="critical",problem="node",node="n2"}'
        values: '1x6 stale'
      - series: 'penstock_finding{job="p",instance="a",kind="emitter-behind",severity="critical",problem="delivery",channel="c",emitter="e"}'
        values: '1 1 stale'
      - series: 'penstock_finding{job="p",instance="a",kind="no-backup",problem="no-backup",severity="warning"}'
        values: '1x20'
    alert_rule_test:
      - eval_time: 3m
        alertname: PenstockCriticalFinding
        exp_alerts: []
  - interval: 30s
    name: PenstockCriticalFinding fires for a finding that comes and goes, and keeps its text for five more minutes
    input_series:
      - series: 'penstock_finding{job="p",instance="a",kind="emitter-behind",severity="critical",problem="delivery",channel="c",emitter="e"}'
        values: '_ 1 stale 1 stale 1 stale'
    alert_rule_test:
      - eval_time: 8m
        alertname: PenstockCriticalFinding
        exp_alerts:
          - exp_labels: {job: p, severity: critical, problem: delivery, channel: c, emitter: e}
            exp_annotations:
              summary: "c/e: Events are waiting for longer than the emitter's late_after."
              description: "Run penstock status for the cause, the figures and the next command. The alert ends about five minutes after the finding."
              runbook_url: https://penstock.example/docs/operate/runbook.html#emitter-behind
      - eval_time: 9m
        alertname: PenstockCriticalFinding
        exp_alerts: []
  - interval: 1m
    name: PenstockWarningFinding fires, also when the leader changes meanwhile
    input_series:
      - series: 'penstock_finding{job="p",instance="a",kind="backup-behind",problem="backup-behind",severity="warning",node="n1"}'
        values: '1 1 1 stale'
      - series: 'penstock_finding{job="p",instance="a",kind="backup-behind",problem="backup-behind",severity="warning",node="n2"}'
        values: '_x3 1x9'
    alert_rule_test:
      - eval_time: 6m
        alertname: PenstockWarningFinding
        exp_alerts:
          - exp_labels: {job: p, severity: warning, problem: backup-behind}
            exp_annotations:
              summary: "Recent changes have not reached the backup bucket. (n2)"
              description: "Run penstock status for the cause, the figures and the next command. The alert ends about five minutes after the finding."
              runbook_url: https://penstock.example/docs/operate/runbook.html#backup-behind
  - interval: 1m
    name: PenstockWarningFinding is quiet for a short finding, one with rules of its own, and one that is critical on another node
    input_series:
      - series: 'penstock_finding{job="p",instance="a",kind="node-silent",problem="node",severity="warning",node="n3"}'
        values: '_x3 1x9'
      - series: 'penstock_finding{job="p",instance="a",kind="poison",problem="poison",severity="warning",channel="c",emitter="e"}'
        values: '1x9'
      - series: 'penstock_finding{job="p",instance="a",kind="emitter-behind",severity="warning",problem="delivery",channel="c",emitter="e"}'
        values: '1x9'
      - series: 'penstock_finding{job="p",instance="b",kind="emitter-behind",severity="critical",problem="delivery",channel="c",emitter="e"}'
        values: '1x9'
    alert_rule_test:
      - eval_time: 6m
        alertname: PenstockWarningFinding
        exp_alerts: []
  - interval: 1m
    name: PenstockUnreachable fires
    input_series:
      - series: 'up{job="penstock",instance="a"}'
        values: '0x9'
      - series: 'up{job="penstock",instance="b"}'
        values: '0x9'
    alert_rule_test:
      - eval_time: 2m
        alertname: PenstockUnreachable
        exp_alerts:
          - exp_labels: {severity: critical}
            exp_annotations:
              summary: "No node can be scraped"
              description: "The nodes are down, are unreachable or reject the scraper's token. No other alert can fire."
              runbook_url: https://penstock.example/docs/operate/runbook.html#penstockunreachable
  - interval: 1m
    name: PenstockUnreachable is quiet
    input_series:
      - series: 'up{job="penstock",instance="a"}'
        values: '0x9'
      - series: 'up{job="penstock",instance="b"}'
        values: '1x9'
    alert_rule_test:
      - eval_time: 2m
        alertname: PenstockUnreachable
        exp_alerts: []
  - interval: 1m
    name: PenstockNodeNotScraped fires
    input_series:
      - series: 'up{job="penstock",instance="a"}'
        values: '0x9'
    alert_rule_test:
      - eval_time: 6m
        alertname: PenstockNodeNotScraped
        exp_alerts:
          - exp_labels: {severity: warning, job: penstock, instance: a}
            exp_annotations:
              summary: "a cannot be scraped"
              description: "The node is down, is unreachable or rejects the scraper's token."
              runbook_url: https://penstock.example/docs/operate/runbook.html#penstocknodenotscraped
  - interval: 1m
    name: PenstockNodeNotScraped is quiet during a restart
    input_series:
      - series: 'up{job="penstock",instance="a"}'
        values: '1 1 1 1 0 0 0'
    alert_rule_test:
      - eval_time: 6m
        alertname: PenstockNodeNotScraped
        exp_alerts: []
  - interval: 1m
    name: PenstockNodeRestarting fires
    input_series:
      - series: 'process_start_time_seconds{job="penstock",instance="a"}'
        values: '1+60x9'
    alert_rule_test:
      - eval_time: 6m
        alertname: PenstockNodeRestarting
        exp_alerts:
          - exp_labels: {severity: warning, job: penstock, instance: a}
            exp_annotations:
              summary: "a keeps restarting"
              description: "It has started more than three times in 15 minutes, and forgets some findings each time."
              runbook_url: https://penstock.example/docs/operate/runbook.html#penstocknoderestarting
  - interval: 1m
    name: PenstockNodeRestarting is quiet
    input_series:
      - series: 'process_start_time_seconds{job="penstock",instance="a"}'
        values: '1 1 1 200 200 200 200'
    alert_rule_test:
      - eval_time: 6m
        alertname: PenstockNodeRestarting
        exp_alerts: []
  - interval: 1m
    name: PenstockDeadLetterDepth fires
    input_series:
      - series: 'penstock_fsm_dead_deliveries{channel="c",emitter="e",instance="a"}'
        values: '150x30'
    alert_rule_test:
      - eval_time: 28m
        alertname: PenstockDeadLetterDepth
        exp_alerts:
          - exp_labels:
              severity: warning
              channel: c
              emitter: e
            exp_annotations:
              summary: "More than 100 open dead letters at c/e"
              description: "Deliveries ran out of retries or were rejected permanently. Replay or discard them."
              runbook_url: https://penstock.example/docs/operate/runbook.html#penstockdeadletterdepth
  - interval: 1m
    name: PenstockDeadLetterDepth is quiet
    input_series:
      - series: 'penstock_fsm_dead_deliveries{channel="c",emitter="e",instance="a"}'
        values: '99x30'
    alert_rule_test:
      - eval_time: 28m
        alertname: PenstockDeadLetterDepth
        exp_alerts: []
  - interval: 1m
    name: PenstockDeadLetterAge fires
    input_series:
      - series: 'penstock_dlq_oldest_seconds{instance="a"}'
        values: '90000x30'
    alert_rule_test:
      - eval_time: 28m
        alertname: PenstockDeadLetterAge
        exp_alerts:
          - exp_labels:
              severity: warning
              instance: a
            exp_annotations:
              summary: "The oldest dead letter on a is over a day old"
              description: "The log must keep the event of a dead letter until you replay or discard it."
              runbook_url: https://penstock.example/docs/operate/runbook.html#penstockdeadletterage
  - interval: 1m
    name: PenstockDeadLetterAge is quiet
    input_series:
      - series: 'penstock_dlq_oldest_seconds{instance="a"}'
        values: '80000x30'
    alert_rule_test:
      - eval_time: 28m
        alertname: PenstockDeadLetterAge
        exp_alerts: []
  - interval: 1m
    name: PenstockDeadLetterMaxAge fires
    input_series:
      - series: 'penstock_dlq_oldest_seconds{instance="a"}'
        values: '4000x30'
      - series: 'penstock_dlq_max_age_seconds{instance="a"}'
        values: '3600x30'
    alert_rule_test:
      - eval_time: 28m
        alertname: PenstockDeadLetterMaxAge
        exp_alerts:
          - exp_labels:
              severity: warning
              instance: a
            exp_annotations:
              summary: "The oldest dead letter on a is past dead_letter.max_age"
              description: "Old dead letters are never deleted automatically. Replay or discard them."
              runbook_url: https://penstock.example/docs/operate/runbook.html#penstockdeadlettermaxage
  - interval: 1m
    name: PenstockDeadLetterMaxAge is quiet
    input_series:
      - series: 'penstock_dlq_oldest_seconds{instance="a"}'
        values: '4000x30'
      - series: 'penstock_dlq_max_age_seconds{instance="a"}'
        values: '0x30'
      - series: 'penstock_dlq_oldest_seconds{instance="b"}'
        values: '3000x30'
      - series: 'penstock_dlq_max_age_seconds{instance="b"}'
        values: '3600x30'
    alert_rule_test:
      - eval_time: 28m
        alertname: PenstockDeadLetterMaxAge
        exp_alerts: []
  - interval: 1m
    name: PenstockDeadLetterRate fires
    input_series:
      - series: 'penstock_emit_deliveries_total{channel="c",emitter="e",outcome="dead",instance="a"}'
        values: '0+30x30'
    alert_rule_test:
      - eval_time: 28m
        alertname: PenstockDeadLetterRate
        exp_alerts:
          - exp_labels:
              severity: warning
              channel: c
              emitter: e
            exp_annotations:
              summary: "Deliveries become dead letters at c/e"
              description: "More than one delivery every ten seconds becomes a dead letter."
              runbook_url: https://penstock.example/docs/operate/runbook.html#penstockdeadletterrate
  - interval: 1m
    name: PenstockDeadLetterRate is quiet
    input_series:
      - series: 'penstock_emit_deliveries_total{channel="c",emitter="e",outcome="dead",instance="a"}'
        values: '0+1x30'
    alert_rule_test:
      - eval_time: 28m
        alertname: PenstockDeadLetterRate
        exp_alerts: []
  - interval: 1m
    name: PenstockPoisonDepth fires
    input_series:
      - series: 'penstock_fsm_poison_deliveries{channel="c",emitter="e",instance="a"}'
        values: '1x30'
    alert_rule_test:
      - eval_time: 28m
        alertname: PenstockPoisonDepth
        exp_alerts:
          - exp_labels:
              severity: warning
              channel: c
              emitter: e
            exp_annotations:
              summary: "Poison events at c/e"
              description: "These events cannot be encoded, violate the schema, have an unknown type or make the filter or transform fail. They are never retried automatically."
              runbook_url: https://penstock.example/docs/operate/runbook.html#penstockpoisondepth
  - interval: 1m
    name: PenstockPoisonDepth is quiet
    input_series:
      - series: 'penstock_fsm_poison_deliveries{channel="c",emitter="e",instance="a"}'
        values: '0x30'
    alert_rule_test:
      - eval_time: 28m
        alertname: PenstockPoisonDepth
        exp_alerts: []
  - interval: 1m
    name: PenstockPoisonAge fires
    input_series:
      - series: 'penstock_poison_oldest_seconds{instance="a"}'
        values: '90000x30'
    alert_rule_test:
      - eval_time: 28m
        alertname: PenstockPoisonAge
        exp_alerts:
          - exp_labels:
              severity: warning
              instance: a
            exp_annotations:
              summary: "The oldest poison event on a is over a day old"
              description: "The log must keep a poison event until you replay or discard it."
              runbook_url: https://penstock.example/docs/operate/runbook.html#penstockpoisonage
  - interval: 1m
    name: PenstockPoisonAge is quiet
    input_series:
      - series: 'penstock_poison_oldest_seconds{instance="a"}'
        values: '1000x30'
    alert_rule_test:
      - eval_time: 28m
        alertname: PenstockPoisonAge
        exp_alerts: []
  - interval: 1m
    name: PenstockPoisonAccepted fires
    input_series:
      - series: 'penstock_node_ingest_events_total{instance="n1",result="poisoned"}'
        values: "0x5 1x10"
    alert_rule_test:
      - eval_time: 10m
        alertname: PenstockPoisonAccepted
        exp_alerts:
          - exp_labels:
              severity: warning
              instance: n1
            exp_annotations:
              summary: "n1 accepted invalid events as poison"
              description: "A signed webhook or another event could not be used. Its raw bytes are kept."
              runbook_url: https://penstock.example/docs/operate/runbook.html#penstockpoisonaccepted
  - interval: 1m
    name: PenstockPoisonAccepted is quiet
    input_series:
      - series: 'penstock_node_ingest_events_total{instance="n1",result="poisoned"}'
        values: "1x15"
    alert_rule_test:
      - eval_time: 10m
        alertname: PenstockPoisonAccepted
        exp_alerts: []
  - interval: 1m
    name: PenstockPoisonRate fires
    input_series:
      - series: 'penstock_emit_deliveries_total{channel="c",emitter="e",outcome="poison",instance="a"}'
        values: '0+30x30'
    alert_rule_test:
      - eval_time: 28m
        alertname: PenstockPoisonRate
        exp_alerts:
          - exp_labels:
              severity: critical
              channel: c
              emitter: e
            exp_annotations:
              summary: "Events become poison at c/e"
              description: "A producer keeps sending events that the channel cannot deliver, or for which the filter or transform fails."
              runbook_url: https://penstock.example/docs/operate/runbook.html#penstockpoisonrate
  - interval: 1m
    name: PenstockPoisonRate is quiet
    input_series:
      - series: 'penstock_emit_deliveries_total{channel="c",emitter="e",outcome="poison",instance="a"}'
        values: '0+1x30'
    alert_rule_test:
      - eval_time: 28m
        alertname: PenstockPoisonRate
        exp_alerts: []
  - interval: 1m
    name: PenstockElectedInDoubt fires
    input_series:
      - series: 'penstock_cluster_doubt_elections_total{instance="a"}'
        values: '0 0 1x40'
      - series: 'penstock_cluster_doubt_elections_total{instance="b"}'
        values: '0x40'
    alert_rule_test:
      - eval_time: 28m
        alertname: PenstockElectedInDoubt
        exp_alerts:
          - exp_labels:
              severity: critical
              instance: a
            exp_annotations:
              summary: "Nodes in doubt elected the longest log"
              description: "Several disks were damaged at once, and a voted although its log may be incomplete. Entries that the damaged nodes had acknowledged may be lost."
              runbook_url: https://penstock.example/docs/operate/runbook.html#penstockelectedindoubt
  - interval: 1m
    name: PenstockElectedInDoubt fires when it was so at the first scrape
    input_series:
      - series: 'penstock_cluster_doubt_elections_total{instance="a"}'
        values: '1x40'
    alert_rule_test:
      - eval_time: 28m
        alertname: PenstockElectedInDoubt
        exp_alerts:
          - exp_labels:
              severity: critical
              instance: a
            exp_annotations:
              summary: "Nodes in doubt elected the longest log"
              description: "Several disks were damaged at once, and a voted although its log may be incomplete. Entries that the damaged nodes had acknowledged may be lost."
              runbook_url: https://penstock.example/docs/operate/runbook.html#penstockelectedindoubt
  - interval: 1m
    name: PenstockElectedInDoubt is quiet
    input_series:
      - series: 'penstock_cluster_doubt_elections_total{instance="a"}'
        values: '0x40'
    alert_rule_test:
      - eval_time: 28m
        alertname: PenstockElectedInDoubt
        exp_alerts: []
  - interval: 1m
    name: PenstockElectedInDoubt is quiet a day later
    input_series:
      - series: 'penstock_cluster_doubt_elections_total{instance="a"}'
        values: '0 1x1600'
    alert_rule_test:
      - eval_time: 1500m
        alertname: PenstockElectedInDoubt
        exp_alerts: []
  - interval: 1m
    name: PenstockBucketTakeOvers fires
    input_series:
      - series: 'penstock_bucket_epoch{instance="a"}'
        values: '1+1x40'
    alert_rule_test:
      - eval_time: 28m
        alertname: PenstockBucketTakeOvers
        exp_alerts:
          - exp_labels:
              severity: warning
              instance: a
            exp_annotations:
              summary: "a sees frequent take-overs"
              description: "Each one interrupts ingest for several seconds."
              runbook_url: https://penstock.example/docs/operate/runbook.html#penstockbuckettakeovers
  - interval: 1m
    name: PenstockBucketTakeOvers is quiet
    input_series:
      - series: 'penstock_bucket_epoch{instance="a"}'
        values: '7x20 8x20'
    alert_rule_test:
      - eval_time: 28m
        alertname: PenstockBucketTakeOvers
        exp_alerts: []
  - interval: 1m
    name: PenstockDeadLetterRate is quiet after a burst that has ended
    input_series:
      - series: 'penstock_emit_deliveries_total{channel="c",emitter="e",outcome="dead"}'
        values: '0 0 1000x20'
    alert_rule_test:
      - eval_time: 7m
        alertname: PenstockDeadLetterRate
        exp_alerts: []
