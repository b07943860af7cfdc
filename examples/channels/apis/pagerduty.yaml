# fields adds the routing key from a secret. PagerDuty merges events that have the same dedup_key. An id is unique only within
# its source, so this recipe hashes both, which also fits PagerDuty's limit of 255 characters.
channels:
  - name: incidents
    semantics: at-least-once
    order: none
    emitters:
      - name: pagerduty
        kind: webhook
        transform: |
          {"event_action": "trigger", "dedup_key": sha256(json([event.source, event.id])),
           "payload": {"summary": data.message.substring(0, 1024), "source": event.source,
                       "severity": data.?severity.orValue("error"), ?"custom_details": data.?details}}
        webhook:
          url: https://events.pagerduty.com/v2/enqueue
          mode: plain
          fields: {/routing_key: "${env:PENSTOCK_SECRET_PAGERDUTY}"}
