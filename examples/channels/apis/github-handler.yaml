# To keep your existing handler, sign requests as GitHub does. Give the handler its own secret, and don't give the channel any
# producers.
channels:
  - name: bot
    semantics: at-least-once
    order: none
    inbound: {scheme: github, secrets: ["${env:PENSTOCK_SECRET_GITHUB}"]}
    emitters:
      - name: handler
        kind: webhook
        webhook:
          url: http://bot.internal/github
          scheme: github
          secrets: ["${env:PENSTOCK_SECRET_BOT}"]
