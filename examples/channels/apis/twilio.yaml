# With this content type, Penstock encodes the result as a form. The secret is ACCOUNT_SID:AUTH_TOKEN in base64.
channels:
  - name: texts
    semantics: at-least-once
    order: none
    emitters:
      - name: twilio
        kind: webhook
        transform: '{"From": "+15550100", "To": data.phone, "Body": data.text, ?"MediaUrl": data.?images}'
        webhook:
          url: https://api.twilio.com/2010-04-01/Accounts/AC123/Messages.json
          mode: plain
          content_type: application/x-www-form-urlencoded
          headers: {Authorization: "Basic ${env:PENSTOCK_SECRET_TWILIO}"}
