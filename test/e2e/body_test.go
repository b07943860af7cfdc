package e2e

import (
	"context"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"

	"penstock/client"
)

// Every documented route that changes state reads its whole body, or rejects it and names the position. The bad
// bodies have a second object (as jq sends them), trailing garbage, an unknown key or a duplicate key. A route that
// takes no body rejects one.
func TestNoRouteIgnoresPartOfABody(t *testing.T) {
	t.Parallel()
	g := startGroup(t, options{Size: 1, Single: true})
	p, ctx := g.nodes[0], context.Background()
	_, err := g.client().PutChannel(ctx, "orders", channelSpec("orders", "", `{"name":"f","kind":"file"}`), client.PutOptions{})
	require.NoError(t, err)

	whole := map[string]string{ // each route's valid body, if not {}
		"PUT /v1/channels/{channel}": string(channelSpec("orders", "", `{"name":"f","kind":"file"}`)),
		"POST /v1/dlq/replay":        `{"ids":["none"],"reason":"r"}`,
		"POST /v1/dlq/discard":       `{"ids":["none"],"reason":"r"}`,
		"POST /v1/cluster/members":   `{"id":"n9"}`,
	}
	path := strings.NewReplacer("{channel}", "orders", "{emitter}", "f", "{id}", "n9")

	tried := 0
	for route := range matrix(t) {
		method, pattern, _ := strings.Cut(route, " ")
		if method == "GET" || strings.Contains(pattern, "/events") || strings.HasSuffix(pattern, "/inbound") { // events have their own rules
			continue
		}
		tried++

		body, ok := whole[route]
		if !ok {
			body = `{}`
		}
		place := `:[0-9]+: `
		if method == "DELETE" || pattern == "/v1/cluster/snapshot" || pattern == "/v1/cluster/backup" {
			place = "takes no body"
		}

		for what, bad := range map[string]string{
			"two objects":    body + body,
			"two lines":      body + "\n" + body + "\n",
			"rubbish behind": body + " x",
			"unknown key":    strings.Replace(body, "{", `{"reeson":1,`, 1),
			"a key twice":    strings.Replace(body, "{", `{"reason":"a","reason":"b",`, 1),
			"a list":         "[" + body + "]",
		} {
			status, response := p.do(method, path.Replace(pattern), "application/json", []byte(strings.Replace(bad, ",}", "}", 1)))
			require.Equal(t, 400, status, "%s, %s: %s", route, what, response)
			require.Regexp(t, place, response, "%s, %s", route, what)
		}
	}
	require.Greater(t, tried, 9)

	channels, err := g.client().Channels(ctx)
	require.NoError(t, err)
	require.Len(t, channels, 1, "nothing was done")
}
