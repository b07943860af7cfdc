# Alertmanager expects a list of alerts whose labels are strings.
channels:
  - name: payments
    semantics: at-least-once
    order: none
    emitters:
      - name: alertmanager
        kind: webhook
        transform: |
          [{"labels": {"alertname": "PaymentFailed", "order": string(data.order)},
            "annotations": {"summary": data.reason}}]
        webhook: {url: "http://alertmanager.internal:9093/api/v2/alerts", mode: plain}
