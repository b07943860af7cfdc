# Transforms also work for files. Mount the same directory on every node, and remember that the log and backups still contain
# the original event.
channels:
  - name: orders
    semantics: at-least-once
    order: none
    emitters:
      - name: archive
        kind: file
        file: {directory: /mnt/archive}
        transform: |
          {"id": data.id, "total": data.total, "country": data.?customer.address.country,
           "items": data.items.map(item, item.without("/engraving"))}
