package node

import (
	"crypto/sha256"
	"fmt"
	"os"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"

	"penstock/client/apitype"
	"penstock/internal/testkit/sqsclient"
	"penstock/node/config"
)

func TestOnlyAdminsReadThePathOfAWebhook(t *testing.T) {
	const operatorToken = "the-token-of-an-operator-in-this-test"
	addOperator := func(c *config.Config) {
		path := strings.TrimSuffix(strings.TrimPrefix(c.Auth.Tokens, "${file:"), "}")
		tokens, err := os.ReadFile(path)
		require.NoError(t, err)
		tokens = fmt.Appendf(tokens, "  - {name: ops, hash: \"sha256:%x\", allow: [operator]}\n", sha256.Sum256([]byte(operatorToken)))
		require.NoError(t, os.WriteFile(path, tokens, 0o600))
	}

	withQueues(t, 1, func(t *testing.T, q queues) {
		const hook = `{"name":"chat","kind":"webhook","webhook":{"url":"http://127.0.0.1:9/services/hush"}}`
		q.declare("", "", hook)
		q.declare("", "", strings.Replace(hook, "hush", "hush2", 1))

		n := q.nodes[0]
		shows := func(path string) bool {
			status, body := n.request("GET", path, "", nil)
			require.Equal(t, 200, status, body)
			return strings.Contains(body, "hush")
		}
		require.True(t, shows("/v1/channels/c"))
		require.True(t, shows("/v1/audit"))

		n.token = operatorToken
		for _, path := range []string{"/v1/channels", "/v1/channels/c", "/v1/status", "/v1/emitters", "/v1/audit", "/metrics"} {
			require.False(t, shows(path), path)
		}
		exported := ask[apitype.Channel](n, "GET /v1/channels/c", "")

		n.token = sqsclient.Token
		status, body := n.request("PUT", "/v1/channels/c", "application/json", strings.NewReader(string(exported.Spec)))
		require.Equal(t, 400, status)
		require.Contains(t, body, "only admins can read")
	}, addOperator)
}
