# A channel for each provider that docs/guides/inbound.md lists. Copy the one that you need, and add your emitters.
channels:
  # The shopify scheme accepts both classic webhooks and Shopify's Events, whose headers have no X-. The type of such an event is
  # its resource, such as Product, and the action is in event.headers["shopify-action"].
  - name: shopify
    semantics: at-least-once
    order: none
    inbound:
      scheme: shopify
      secrets: ["${env:PENSTOCK_SECRET_SHOPIFY}"]

  - name: svix
    semantics: at-least-once
    order: none
    inbound:
      scheme: standard-webhooks
      secrets: ["${env:PENSTOCK_SECRET_SVIX}"]

  - name: gitlab-signed
    semantics: at-least-once
    order: none
    inbound:
      scheme: standard-webhooks
      secrets: ["${env:PENSTOCK_SECRET_GITLAB}"]   # the webhook's signing token
      type: {header: X-Gitlab-Event}
      headers: [X-Gitlab-Instance]

  # Meta tests the URL when you save it, so apply the channel first. Use the app secret, and make up a separate verify token to
  # enter in Meta's dashboard.
  - name: meta
    semantics: at-least-once
    order: none
    inbound:
      scheme: meta
      secrets: ["${env:PENSTOCK_SECRET_META}"]
      verify_token: "${env:PENSTOCK_SECRET_META_VERIFY}"

  # Zoom tests the URL when you save it, so apply the channel first. Use the app's secret token.
  - name: zoom
    semantics: at-least-once
    order: none
    inbound:
      scheme: zoom
      secrets: ["${env:PENSTOCK_SECRET_ZOOM}"]

  - name: jira
    semantics: at-least-once
    order: none
    dedup: {window: 24h}
    inbound:
      scheme: hmac
      secrets: ["${env:PENSTOCK_SECRET_JIRA}"]
      hmac: {header: X-Hub-Signature, prefix: "sha256="}
      id: {header: X-Atlassian-Webhook-Identifier}
      type: {field: /webhookEvent}

  - name: paddle
    semantics: at-least-once
    order: none
    dedup: {window: 96h}
    inbound:
      scheme: hmac
      secrets: ["${env:PENSTOCK_SECRET_PADDLE}"]
      hmac: {header: Paddle-Signature, prefix: "h1=", timestamp_prefix: "ts=", separator: ";", signed: "{timestamp}:{body}"}
      id: {field: /event_id}
      type: {field: /event_type}

  # Square signs the URL, so replace the one in "signed" with exactly the URL that you gave it.
  - name: square
    semantics: at-least-once
    order: none
    dedup: {window: 48h}
    inbound:
      scheme: hmac
      secrets: ["${env:PENSTOCK_SECRET_SQUARE}"]
      hmac:
        header: X-Square-Hmacsha256-Signature
        encoding: base64
        signed: "https://hooks.example.com/v1/channels/square/inbound{body}"
      id: {field: /event_id}
      type: {field: /type}

  # HubSpot signs the URL too. HubSpot doesn't guarantee that eventId is unique, so two events that agree in all four id_from
  # fields count as one.
  - name: hubspot
    semantics: at-least-once
    order: none
    dedup: {window: 48h}
    split: /
    id_from: [/portalId, /subscriptionId, /eventId, /occurredAt]
    type_from: /subscriptionType
    inbound:
      scheme: hmac
      secrets: ["${env:PENSTOCK_SECRET_HUBSPOT}"]
      hmac:
        header: X-HubSpot-Signature-v3
        encoding: base64
        timestamp_header: X-HubSpot-Request-Timestamp
        timestamp_format: milliseconds
        signed: "POSThttps://hooks.example.com/v1/channels/hubspot/inbound{body}{timestamp}"

  # GitLab sends the secret as the webhook's secret token. Prefer gitlab-signed if your version has a signing token.
  - name: gitlab
    semantics: at-least-once
    order: none
    dedup: {window: 24h}
    inbound:
      scheme: shared-secret
      secrets: ["${env:PENSTOCK_SECRET_GITLAB}"]
      secret_header: X-Gitlab-Token
      id: {header: Idempotency-Key}   # remove this line before GitLab 17.4
      type: {header: X-Gitlab-Event}
      headers: [X-Gitlab-Instance]

  - name: mailgun
    semantics: at-least-once
    order: none
    dedup: {window: 24h}
    id_from: [/event-data/id, /event-data/timestamp]
    inbound:
      scheme: shared-secret
      secrets: ["${env:PENSTOCK_SECRET_MAILGUN}"]
      type: {field: /event-data/event}

  - name: sendgrid
    semantics: at-least-once
    order: none
    dedup: {window: 48h}
    split: /
    id_from: [/sg_event_id]
    type_from: /event
    inbound:
      scheme: shared-secret
      secrets: ["${env:PENSTOCK_SECRET_SENDGRID}"]

  # Amazon SNS first sends an event of the type SubscriptionConfirmation. Open the SubscribeURL in its data to confirm the
  # subscription.
  - name: sns
    semantics: at-least-once
    order: none
    dedup: {window: 24h}
    inbound:
      scheme: shared-secret
      secrets: ["${env:PENSTOCK_SECRET_SNS}"]
      id: {header: X-Amz-Sns-Message-Id}
      type: {header: X-Amz-Sns-Message-Type}
      headers: [X-Amz-Sns-Topic-Arn]

  # Twilio must be set to use POST, and needs #rc=5&rp=all at the end of the URL to retry. It gets an empty response, which suits
  # status callbacks and incoming messages, but can't control a voice call.
  - name: twilio
    semantics: at-least-once
    order: none
    inbound:
      scheme: shared-secret
      secrets: ["${env:PENSTOCK_SECRET_TWILIO}"]
      id: {header: I-Twilio-Idempotency-Token}
