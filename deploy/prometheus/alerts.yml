# Each alert has its entry in docs/operate/runbook.md, and its test in alerts_test.yml.
# Replace https://penstock.example throughout with the address of your copy of the manual.
# The rules need Prometheus 2.42 or later. alertmanager.yml has a route that groups their alerts into pages.
groups:
  # The nodes decide what is wrong, and how serious it is. Each node exports the findings of the whole cluster.
  # The kinds that these two rules leave out have rules of their own below.
  # "for" lets a restart or an election pass, and "keep_firing_for" keeps a relapse from raising a second alert.
  # Under a per-minute rate limit, a finding may come and go. max_over_time keeps those gaps from restarting "for".
  # A leader may come and go too. Its gaps are bridged once it has been missing for 120 seconds in ten minutes.
  - name: penstock-findings
    rules:
      - alert: PenstockCriticalFinding
        expr: |
          max by (job, problem, channel, emitter, source) (penstock_finding{severity="critical",problem!~"node|elected-in-doubt"})
          or max by (job, problem, channel, emitter, source) (max_over_time(penstock_finding{severity="critical",problem=~"delivery|ingest|dead-letters|poison|volume-failing"}[1m]))
          or (
            max by (job, problem) (max_over_time(penstock_finding{severity="critical",problem="no-leader"}[2m]))
            and 5 * count_over_time((max by (job, problem) (penstock_finding{severity="critical",problem="no-leader"}))[10m:5s]) >= 120
          )
          or max by (job, problem, node) (penstock_finding{severity="critical",problem="node"})
        for: 2m
        keep_firing_for: 5m
        labels:
          severity: critical
        # The kind and the affected nodes can change during an incident, so they are looked up instead of being labels.
        # The first lookup of the kind covers a gap, and the last lets a critical finding win over a warning about the same problem.
        annotations: &finding
          summary: |-
            {{- $series := printf "penstock_finding{job=%q,problem=%q,channel=%q,emitter=%q,source=%q,node=~%q}" $labels.job $labels.problem $labels.channel $labels.emitter $labels.source (or $labels.node ".*") -}}
            {{- $kind := $labels.problem -}}
            {{- range query (printf "max by (kind) (max_over_time(%s[1m]))" $series) | sortByLabel "kind" }}{{ $kind = .Labels.kind }}{{ end -}}
            {{- range query (printf "max by (kind) (%s)" $series) | sortByLabel "kind" }}{{ $kind = .Labels.kind }}{{ end -}}
            {{- range query (printf "max by (kind) (%s and penstock_finding{severity='critical'})" $series) | sortByLabel "kind" }}{{ $kind = .Labels.kind }}{{ end -}}
            {{- with $labels.channel }}{{ . }}{{ with or $labels.emitter $labels.source }}/{{ . }}{{ end }}: {{ end -}}
            {{- /* Begin of the sentences from node/diagnose/kinds.go. */ -}}
            {{- if eq $kind "action-without-outcome" }}An operator's action was started, but its outcome was not recorded.
            {{- else if eq $kind "awaits-backlog" }}New events are waiting for the backlog from before a change of the channel.
            {{- else if eq $kind "backlog-filling" }}The emitter's backlog is over half of its limit.
            {{- else if eq $kind "backup-behind" }}Recent changes have not reached the backup bucket.
            {{- else if eq $kind "backup-failed" }}A backup has failed.
            {{- else if eq $kind "backup-forked" }}Another copy of this cluster is writing to the same backup location.
            {{- else if eq $kind "backup-gap" }}Part of the backup is missing, so some points in time cannot be restored.
            {{- else if eq $kind "backup-left-over" }}Backups under another id of this cluster are never pruned.
            {{- else if eq $kind "backup-overdue" }}The scheduled backup is overdue.
            {{- else if eq $kind "backup-settings-differ" }}The nodes have different backup settings.
            {{- else if eq $kind "backup-unencrypted" }}Backups have stopped because the leader has no encryption key configured.
            {{- else if eq $kind "bucket-errors" }}Requests to the log's bucket keep failing.
            {{- else if eq $kind "bucket-silent" }}Writes to the log's bucket have stopped.
            {{- else if eq $kind "certificate-expired" }}A node's TLS certificate has expired.
            {{- else if eq $kind "certificate-expiring" }}A node's TLS certificate expires within 14 days.
            {{- else if eq $kind "channel-full" }}The channel is rejecting events because it is out of space.
            {{- else if eq $kind "channel-rejecting" }}All requests to the channel are being rejected.
            {{- else if eq $kind "channel-silent" }}The channel has received no events for longer than its silent_after.
            {{- else if eq $kind "channel-unknown" }}A producer is sending events to a channel that does not exist.
            {{- else if eq $kind "checkpoint-damaged" }}A node found its saved state damaged, so its disk is suspect.
            {{- else if eq $kind "cleanup-abandoned" }}A removed source has left resources behind in the other system.
            {{- else if eq $kind "clock-wrong" }}A node's clock differs from those of the other nodes.
            {{- else if eq $kind "cluster-held" }}The cluster is held after a restore or a recovery, so it accepts and sends no events.
            {{- else if eq $kind "credentials-rejected" }}The emitter's credentials are being rejected, or cannot be loaded.
            {{- else if eq $kind "dead-letters" }}Events could not be delivered, and have become dead letters.
            {{- else if eq $kind "deliveries-lost" }}Deliveries on an at-most-once channel have failed, and their events are lost.
            {{- else if eq $kind "destination-down" }}The destination is down, so events are waiting.
            {{- else if eq $kind "disk-filling" }}A node's disk will be full within four hours at the current rate.
            {{- else if eq $kind "elected-in-doubt" }}Nodes with damaged logs elected a leader, so acknowledged events may be lost.
            {{- else if eq $kind "emitter-behind" }}Events are waiting for longer than the emitter's late_after.
            {{- else if eq $kind "emitter-blocked" }}The emitter is blocked inside Penstock, and delivers nothing.
            {{- else if eq $kind "emitter-failing" }}Deliveries to the destination keep failing.
            {{- else if eq $kind "emitter-moved" }}The emitter failed from one node, and works from another.
            {{- else if eq $kind "emitter-paused" }}Events are waiting for an emitter that is paused.
            {{- else if eq $kind "erasure-overdue" }}A node still holds payloads that are older than wal.max_age.
            {{- else if eq $kind "feature-level-held" }}A member or a setting keeps the feature level down, so new features and fixes are switched off.
            {{- else if eq $kind "filter-mismatch" }}The emitter's filter matches no events.
            {{- else if eq $kind "frequent-takeovers" }}The active node keeps changing, which interrupts ingest.
            {{- else if eq $kind "ids-near-bound" }}Event ids for deduplication are close to their memory limit.
            {{- else if eq $kind "ids-nearly-full" }}The channel is close to its limit of event ids for deduplication.
            {{- else if eq $kind "issuer-unreachable" }}A node cannot fetch the signing keys of the OIDC issuer.
            {{- else if eq $kind "job-stuck" }}A replay job or a move task is making no progress.
            {{- else if eq $kind "keys-parked" }}Failed events are blocking later events with the same order key.
            {{- else if eq $kind "ledger-unbalanced" }}An emitter's ledger does not balance, which is a bug in Penstock.
            {{- else if eq $kind "log-damaged" }}A node's log has damaged entries.
            {{- else if eq $kind "log-filling" }}Undelivered events and dead letters are filling the log.
            {{- else if eq $kind "no-backup" }}The cluster has no backup.
            {{- else if eq $kind "no-leader" }}The cluster has no leader, so it accepts no events.
            {{- else if eq $kind "no-spare-voter" }}The cluster has only two voters, so one failure would stop it.
            {{- else if eq $kind "node-in-doubt" }}A node may have lost log entries that it had acknowledged.
            {{- else if eq $kind "node-not-ready" }}A node is not ready, and may reject new events.
            {{- else if eq $kind "node-silent" }}A node is not responding.
            {{- else if eq $kind "node-slow" }}A node is much slower than the others, which have taken over its work.
            {{- else if eq $kind "node-unguarded" }}A node without tokens lets anyone on the network send and read events.
            {{- else if eq $kind "nonvoter-behind" }}A non-voting member's copy of the log is more than a minute behind.
            {{- else if eq $kind "offsets-behind" }}The offsets table is not being updated.
            {{- else if eq $kind "offsets-conflict" }}The leader has stopped writing to the offsets table because of a conflict.
            {{- else if eq $kind "offsets-held" }}A producer has not resent the events that a restore or a recovery may have lost.
            {{- else if eq $kind "often-received" }}Workers keep receiving the same message without deleting it.
            {{- else if eq $kind "outcomes-changed" }}The share of requests or deliveries with a bad outcome has risen markedly.
            {{- else if eq $kind "panic" }}A request handler or a delivery attempt has panicked, which is a bug in Penstock.
            {{- else if eq $kind "plaintext-accepted" }}A port still accepts connections without TLS.
            {{- else if eq $kind "plugin-failing" }}A plugin keeps failing.
            {{- else if eq $kind "poison" }}Events cannot be delivered as they are, and have been set aside as poison.
            {{- else if eq $kind "quota-filling" }}Failed events use over half of a capacity that all channels share.
            {{- else if eq $kind "restore-unfinished" }}A restore of the channel was started, but has not finished.
            {{- else if eq $kind "schema-misread" }}A stored schema refers to a file that it does not contain.
            {{- else if eq $kind "secret-unusable" }}A node cannot use a secret of the channel's inbound webhooks.
            {{- else if eq $kind "seed-foreign" }}A seed node belongs to another cluster with the same name.
            {{- else if eq $kind "seed-waiting" }}A seed node is running, but has not been joined to the cluster.
            {{- else if eq $kind "source-failing" }}The source has failed, and is not reading events.
            {{- else if eq $kind "source-waiting" }}The source has not read any events for a minute.
            {{- else if eq $kind "state-differs" }}Nodes have different states for the same log, so events may be lost.
            {{- else if eq $kind "time-offset" }}Penstock's time differs from the nodes' clocks by more than a minute.
            {{- else if eq $kind "time-unconfirmed" }}The clocks have jumped forward, and the new time needs to be confirmed.
            {{- else if eq $kind "tls-files-invalid" }}A node cannot load its TLS files, and would fail to restart.
            {{- else if eq $kind "token-expired" }}A caller is using an expired token.
            {{- else if eq $kind "token-expiring" }}A token or an access key expires within 14 days.
            {{- else if eq $kind "token-file-invalid" }}A node cannot load its token file, so revoked tokens still work there.
            {{- else if eq $kind "transform-bypassed" }}A field that the emitter's transform leaves out can still reach a destination.
            {{- else if eq $kind "volume-damaged" }}A node found damaged records on its dead-letter volume.
            {{- else if eq $kind "volume-failing" }}A node cannot write to its dead-letter volume.
            {{- else if eq $kind "volume-filling" }}A node's dead-letter volume is over half full.
            {{- else if eq $kind "volume-full" }}A node's dead-letter volume is full, which stops deliveries.
            {{- else if eq $kind "window-filling" }}An old pending event limits how far the emitter can advance.
            {{- else if eq $kind "window-shortened" }}The channel deduplicates over a shorter time than its dedup.window.
            {{- else }}Penstock reports {{ $kind }}.{{ end -}}
            {{- /* End of the sentences. */ -}}
            {{- range query (printf "max by (node) (%s)" $series) | sortByLabel "node" }}{{ with .Labels.node }} ({{ . }}){{ end }}{{ end -}}
          description: "Run penstock status for the cause, the figures and the next command. The alert ends about five minutes after the finding."
          runbook_url: |-
            {{- $series := printf "penstock_finding{job=%q,problem=%q,channel=%q,emitter=%q,source=%q,node=~%q}" $labels.job $labels.problem $labels.channel $labels.emitter $labels.source (or $labels.node ".*") -}}
            {{- $kind := $labels.problem -}}
            {{- range query (printf "max by (kind) (max_over_time(%s[1m]))" $series) | sortByLabel "kind" }}{{ $kind = .Labels.kind }}{{ end -}}
            {{- range query (printf "max by (kind) (%s)" $series) | sortByLabel "kind" }}{{ $kind = .Labels.kind }}{{ end -}}
            {{- range query (printf "max by (kind) (%s and penstock_finding{severity='critical'})" $series) | sortByLabel "kind" }}{{ $kind = .Labels.kind }}{{ end -}}
            https://penstock.example/docs/operate/runbook.html#{{ $kind }}
      # A node that has just restarted may export a warning for an incident that the others see as critical.
      - alert: PenstockWarningFinding
        expr: |
          (
            (
              max by (job, problem, channel, emitter, source) (penstock_finding{severity="warning",problem!~"node|dead-letters|poison|frequent-takeovers"})
              or max by (job, problem, channel, emitter, source) (max_over_time(penstock_finding{severity="warning",problem=~"delivery|ingest"}[1m]))
            )
            unless max by (job, problem, channel, emitter, source) (penstock_finding{severity="critical"})
          ) or (
            max by (job, problem, node) (penstock_finding{severity="warning",problem="node"})
            unless max by (job, problem, node) (penstock_finding{severity="critical"})
          )
        for: 5m
        keep_firing_for: 5m
        labels:
          severity: warning
        annotations: *finding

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
          runbook_url: https://penstock.example/docs/operate/runbook.html#penstockunreachable
      - alert: PenstockNodeNotScraped
        expr: 'up{job="penstock"} == 0'
        for: 5m
        labels:
          severity: warning
        annotations:
          summary: '{{ $labels.instance }} cannot be scraped'
          description: "The node is down, is unreachable or rejects the scraper's token."
          runbook_url: https://penstock.example/docs/operate/runbook.html#penstocknodenotscraped
      - alert: PenstockNodeRestarting
        expr: 'max by (job, instance) (changes(process_start_time_seconds{job="penstock"}[15m])) > 3'
        labels:
          severity: warning
        annotations:
          summary: '{{ $labels.instance }} keeps restarting'
          description: "It has started more than three times in 15 minutes, and forgets some findings each time."
          runbook_url: https://penstock.example/docs/operate/runbook.html#penstocknoderestarting
      - alert: PenstockElectedInDoubt
        expr: "max by (job, instance) (penstock_cluster_doubt_elections_total > (penstock_cluster_doubt_elections_total offset 1d or penstock_cluster_doubt_elections_total * 0)) > 0"
        labels:
          severity: critical
        annotations:
          summary: "Nodes in doubt elected the longest log"
          description: "Several disks were damaged at once, and {{ $labels.instance }} voted although its log may be incomplete. Entries that the damaged nodes had acknowledged may be lost."
          runbook_url: https://penstock.example/docs/operate/runbook.html#penstockelectedindoubt
      - alert: PenstockBucketTakeOvers
        expr: "max by (job, instance) (changes(penstock_bucket_epoch[15m])) > 4"
        for: 0m
        labels:
          severity: warning
        annotations:
          summary: "{{ $labels.instance }} sees frequent take-overs"
          description: "Each one interrupts ingest for several seconds."
          runbook_url: https://penstock.example/docs/operate/runbook.html#penstockbuckettakeovers

  # Depth, age and rate are separate signals, for dead letters and for poison. Adjust their thresholds to your traffic.
  - name: penstock-dead-letters
    rules:
      - alert: PenstockDeadLetterDepth
        expr: "max by (job, channel, emitter) (penstock_fsm_dead_deliveries) > 100"
        for: 10m
        labels:
          severity: warning
        annotations:
          summary: "More than 100 open dead letters at {{ $labels.channel }}/{{ $labels.emitter }}"
          description: "Deliveries ran out of retries or were rejected permanently. Replay or discard them."
          runbook_url: https://penstock.example/docs/operate/runbook.html#penstockdeadletterdepth
      - alert: PenstockDeadLetterAge
        expr: "max by (job, instance) (penstock_dlq_oldest_seconds) > 86400"
        for: 5m
        labels:
          severity: warning
        annotations:
          summary: "The oldest dead letter on {{ $labels.instance }} is over a day old"
          description: "The log must keep the event of a dead letter until you replay or discard it."
          runbook_url: https://penstock.example/docs/operate/runbook.html#penstockdeadletterage
      - alert: PenstockDeadLetterMaxAge
        expr: "max by (job, instance) (penstock_dlq_oldest_seconds > penstock_dlq_max_age_seconds and penstock_dlq_max_age_seconds > 0) > 0"
        for: 5m
        labels:
          severity: warning
        annotations:
          summary: "The oldest dead letter on {{ $labels.instance }} is past dead_letter.max_age"
          description: "Old dead letters are never deleted automatically. Replay or discard them."
          runbook_url: https://penstock.example/docs/operate/runbook.html#penstockdeadlettermaxage
      - alert: PenstockDeadLetterRate
        expr: "sum by (job, channel, emitter) (rate(penstock_emit_deliveries_total{outcome=\"dead\"}[3m])) > 0.1"
        for: 5m
        labels:
          severity: warning
        annotations:
          summary: "Deliveries become dead letters at {{ $labels.channel }}/{{ $labels.emitter }}"
          description: "More than one delivery every ten seconds becomes a dead letter."
          runbook_url: https://penstock.example/docs/operate/runbook.html#penstockdeadletterrate
      - alert: PenstockPoisonDepth
        expr: "max by (job, channel, emitter) (penstock_fsm_poison_deliveries) > 0"
        for: 5m
        labels:
          severity: warning
        annotations:
          summary: "Poison events at {{ $labels.channel }}/{{ $labels.emitter }}"
          description: "These events cannot be encoded, violate the schema, have an unknown type or make the filter or transform fail. They are never retried automatically."
          runbook_url: https://penstock.example/docs/operate/runbook.html#penstockpoisondepth
      - alert: PenstockPoisonAge
        expr: "max by (job, instance) (penstock_poison_oldest_seconds) > 86400"
        for: 5m
        labels:
          severity: warning
        annotations:
          summary: "The oldest poison event on {{ $labels.instance }} is over a day old"
          description: "The log must keep a poison event until you replay or discard it."
          runbook_url: https://penstock.example/docs/operate/runbook.html#penstockpoisonage
      - alert: PenstockPoisonAccepted
        expr: 'sum by (job, instance) (increase(penstock_node_ingest_events_total{result="poisoned"}[15m])) > 0'
        labels:
          severity: warning
        annotations:
          summary: "{{ $labels.instance }} accepted invalid events as poison"
          description: "A signed webhook or another event could not be used. Its raw bytes are kept."
          runbook_url: https://penstock.example/docs/operate/runbook.html#penstockpoisonaccepted
      - alert: PenstockPoisonRate
        expr: "sum by (job, channel, emitter) (rate(penstock_emit_deliveries_total{outcome=\"poison\"}[3m])) > 0.1"
        for: 5m
        labels:
          severity: critical
        annotations:
          summary: "Events become poison at {{ $labels.channel }}/{{ $labels.emitter }}"
          description: "A producer keeps sending events that the channel cannot deliver, or for which the filter or transform fails."
          runbook_url: https://penstock.example/docs/operate/runbook.html#penstockpoisonrate
