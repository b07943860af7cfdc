# An Alertmanager configuration that turns the alerts of alerts.yml into one page for each cluster and problem.
# Replace the two receivers with your own, or copy the route and the inhibit rules into your configuration.
route:
  receiver: tickets
  # The channel, the emitter and the node are left out, so one notification lists all that have the same problem.
  group_by: [job, alertname, problem]
  group_wait: 30s
  # Emitters that share a destination become late at different times. Those that join a group wait for its next update.
  group_interval: 5m
  repeat_interval: 4h
  routes:
    - matchers: ['severity="critical"']
      receiver: pager

# While a cause is paging, its consequences don't.
inhibit_rules:
  # A single node that is cut off also reports a missing leader, so that must not mute the channels of a working cluster.
  - source_matchers: ['severity="critical"', 'problem="no-leader"']
    target_matchers: ['problem="node"']
    equal: [job]
  - source_matchers: ['severity="critical"', 'problem="bucket-silent"']
    target_matchers: ['problem=~"node|ingest|delivery|source"']
    equal: [job]
  - source_matchers: ['severity="critical"', 'problem=~"volume-full|volume-failing"']
    target_matchers: ['problem="delivery"']
    equal: [job]
  - source_matchers: ['severity="critical"', 'problem="delivery"']
    target_matchers: ['problem=~"keys-parked|dead-letters|window-filling"']
    equal: [job, channel, emitter]
  - source_matchers: ['severity="critical"', 'problem="log-filling"']
    target_matchers: ['problem="ingest"']
    equal: [job, channel]
  - source_matchers: ['severity="critical"', 'problem="poison"']
    target_matchers: ['alertname="PenstockPoisonRate"']
    equal: [job, channel, emitter]

receivers:
  - name: pager
    webhook_configs:
      - url: https://oncall.example/pager
  - name: tickets
    webhook_configs:
      - url: https://oncall.example/tickets
