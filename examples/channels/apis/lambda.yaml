# Use an access key or a role that is allowed to invoke the function through its URL.
channels:
  - name: uploads
    semantics: at-least-once
    order: none
    emitters:
      - name: function
        kind: webhook
        webhook:
          url: https://abc.lambda-url.eu-west-1.on.aws/
          aws:
            service: lambda
            region: eu-west-1
            access_key_id: ${env:PENSTOCK_SECRET_AWS_ID}
            secret_access_key: ${env:PENSTOCK_SECRET_AWS_KEY}
