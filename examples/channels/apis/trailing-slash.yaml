# End the path with "" to send PATCH /api/devices/7/. An event with an empty id fails, so it can't reach /api/devices/.
channels:
  - name: devices
    semantics: at-least-once
    order: key
    key_from: [/id]
    emitters:
      - name: inventory
        kind: webhook
        transform: '{"status": data.status}'
        webhook:
          url: https://inventory.example.com/api
          mode: plain
          method: PATCH
          path: '["devices", data.id, ""]'
          headers: {Authorization: "Token ${env:PENSTOCK_SECRET_INVENTORY}"}
