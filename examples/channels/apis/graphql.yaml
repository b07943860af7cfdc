# Check both the errors list and the mutation's own error field, such as Shopify's userErrors. If the response has neither
# errors nor the expected result, the event becomes a dead letter.
channels:
  - name: tags
    semantics: at-least-once
    order: none
    emitters:
      - name: shop
        kind: webhook
        transform: |
          {"query": "mutation($id: ID!, $tags: [String!]!) { tagsAdd(id: $id, tags: $tags) { userErrors { message } } }",
           "variables": {"id": data.id, "tags": data.tags}}
        webhook:
          url: https://shop.example.com/graphql
          mode: plain
          classify: |
            response.status >= 300 ? null :
            response.body.?errors.orValue([]).exists(e, e.?extensions.code.orValue("") == "THROTTLED") ? "rate-limited" :
            size(response.body.?errors.orValue([])) > 0 ? "permanent" :
            size(response.body.data.tagsAdd.userErrors) > 0 ? "permanent" :
            "success"
