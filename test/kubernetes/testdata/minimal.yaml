image: registry.example/penstock:1
secrets: {tls: tls, tokens: tokens}
