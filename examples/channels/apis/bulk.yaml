# One response decides the outcome of the whole batch, so if the API rejects one item, all of them become dead letters and are
# sent again. Use batches only if the API can safely receive an item twice, and keep its responses under 256 KiB.
channels:
  - name: products
    semantics: at-least-once
    order: none
    emitters:
      - name: index
        kind: webhook
        batch: {events: 100, linger: 1s}
        webhook:
          url: https://search.example.com/bulk
          mode: plain
          classify: 'response.status >= 300 ? null : response.body.errors ? "permanent" : "success"'
