# This sends PUT /v2/contacts/4711, and order: key keeps each contact's changes in order. The idempotency key includes the
# emitter's name, so that another emitter can send the same event to this API.
channels:
  - name: customers
    semantics: at-least-once
    order: key
    key_from: [/id]
    emitters:
      - name: crm
        kind: webhook
        transform: '{"name": data.name, ?"email": data.?email}'
        webhook:
          url: https://crm.example.com/v2
          mode: plain
          method: PUT
          path: '["contacts", data.id]'
          header_from: {Idempotency-Key: 'sha256(json(["crm", event.source, event.id]))'}
          oauth2:
            token_url: https://login.example.com/token
            client_id: penstock
            client_secret: ${env:PENSTOCK_SECRET_CRM}
            scopes: [contacts.write]
