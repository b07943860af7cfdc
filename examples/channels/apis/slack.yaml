# The Web API reports most failures as a 200 with ok: false. This expression retries temporary errors and turns the rest into
# dead letters. Returning null lets the status code decide as usual.
channels:
  - name: announcements
    semantics: at-least-once
    order: none
    emitters:
      - name: slack
        kind: webhook
        rate: 1/s
        transform: '{"channel": data.channel, "text": data.text}'
        webhook:
          url: https://slack.com/api/chat.postMessage
          mode: plain
          headers: {Authorization: "Bearer ${env:PENSTOCK_SECRET_SLACK_BOT}"}
          classify: |
            response.status >= 300 ? null :
            response.body.ok ? "success" :
            response.body.error in ["ratelimited", "rate_limited"] ? "rate-limited" :
            response.body.error in ["invalid_auth", "not_authed", "token_expired", "token_revoked", "missing_scope"] ? "auth" :
            response.body.error in ["internal_error", "fatal_error", "service_unavailable", "request_timeout"] ? "transient" :
            "permanent"
