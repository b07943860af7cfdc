package node

import (
	"crypto/sha256"
	"encoding/json"
	"fmt"
	"net/http"
	"os"
	"path/filepath"
	"slices"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"penstock/client/apitype"
	"penstock/internal/testkit/sqsclient"
	"penstock/internal/testkit/systems"
)

func TestATokenIsRotatedAndExpiresOnEveryNodeAndPort(t *testing.T) {
	systems.Only(t)
	const oldToken, newToken = "the-old-token-of-the-deployer", "the-new-token-of-the-deployer"
	t.Parallel()
	withPilot(t, 3, nil, func(t *testing.T, p *pilot) {
		ctx, expires := t.Context(), time.Now().Add(time.Minute).UTC().Format(time.RFC3339)
		text, err := os.ReadFile(filepath.Join(p.dir, "tokens.yaml"))
		require.NoError(t, err)
		p.write("tokens.yaml", fmt.Sprintf(`%s  - {name: deployer, hash: "sha256:%x", allow: [admin], expires: %s}
  - {name: deployer, hash: "sha256:%x", allow: [admin]}
  - {name: mailer, access_key: {id: MAILER01, secret: "${file:%s}"}, allow: ["worker:*"], expires: %[3]s}
`, text, sha256.Sum256([]byte(oldToken)), expires, sha256.Sum256([]byte(newToken)), filepath.Join(p.dir, "secret")))
		time.Sleep(3 * time.Second)
		deployers := func() (tokens []apitype.Token, completeSince time.Time) {
			time.Sleep(2 * time.Second) // a node keeps the reports for a second
			var list apitype.TokenList
			code, text := p.callAt(ctx, 0, "GET /v1/tokens", sqsclient.Token, "")
			require.Equal(t, http.StatusOK, code, text)
			require.NoError(t, json.Unmarshal([]byte(text), &list))
			return slices.DeleteFunc(list.Tokens, func(t apitype.Token) bool { return t.Name != "deployer" }), list.CompleteSince
		}
		worker := p.queue(1, "exports")
		worker.Key = "MAILER01"
		_, err = worker.Call(ctx, "GetQueueUrl", nil)
		require.NoError(t, err)

		code, _ := p.callAt(ctx, 2, "GET /v1/whoami", oldToken, "")
		require.Equal(t, http.StatusOK, code)
		usedAt := time.Now()
		tokens, _ := deployers()
		require.WithinDuration(t, usedAt, tokens[0].LastUsedAt, 2*time.Second, "another node has seen it")
		require.Zero(t, tokens[1].LastUsedAt)
		require.Contains(t, fmt.Sprint(p.status().Findings), "The token deployer expires in")

		for node := range p.nodes {
			for i, token := range []string{oldToken, newToken} {
				code, text := p.callAt(ctx, node, fmt.Sprintf("PUT /v1/channels/c%d%d", node, i), token, `{"semantics":"at-least-once","order":"none"}`)
				require.Equal(t, http.StatusCreated, code, text)
			}
		}
		var trail struct{ Records []apitype.AuditRecord }
		require.NoError(t, json.Unmarshal([]byte(p.must("GET /v1/audit?order=newest&limit=6", "")), &trail))
		require.Len(t, trail.Records, 6)
		for _, record := range trail.Records {
			require.Equal(t, "deployer", record.Actor)
		}

		time.Sleep(time.Minute)
		for node := range p.nodes {
			code, text := p.callAt(ctx, node, "GET /v1/channels", oldToken, "")
			require.Equal(t, http.StatusUnauthorized, code)
			require.Contains(t, text, "the token deployer expired at "+expires)
		}
		_, err = worker.Call(ctx, "GetQueueUrl", nil)
		require.Regexp(t, "^ExpiredToken.* 401: .*mailer expired at "+expires, err)
		time.Sleep(2 * time.Second)
		require.Regexp(t, "The token deployer expired .* still in use.*mailer", fmt.Sprint(p.status().Findings))

		restartedAt := time.Now()
		p.restartInTurn()
		tokens, completeSince := deployers()
		require.Zero(t, tokens[1].LastUsedAt)
		require.True(t, completeSince.After(restartedAt))
	})
}

func TestALongPollGetsNothingAfterItsAccessKeyHasExpired(t *testing.T) {
	t.Parallel()
	withPilot(t, 1, nil, func(t *testing.T, p *pilot) {
		text, err := os.ReadFile(filepath.Join(p.dir, "tokens.yaml"))
		require.NoError(t, err)

		sender, worker := p.queue(0, "exports"), p.queue(0, "exports")
		worker.Key = "MAILER01"
		p.write("tokens.yaml", fmt.Sprintf(`%s  - {name: mailer, access_key: {id: MAILER01, secret: "${file:%s}"}, allow: ["worker:*"], expires: %s}
`, text, filepath.Join(p.dir, "secret"), time.Now().Add(10*time.Second).UTC().Format(time.RFC3339)))
		time.Sleep(3 * time.Second)

		polled := make(chan error)
		go func() {
			_, err := worker.Call(t.Context(), "ReceiveMessage", params{"WaitTimeSeconds": 20})
			polled <- err
		}()

		time.Sleep(10 * time.Second)
		_, err = sender.Call(t.Context(), "SendMessage", params{"MessageBody": "late"})
		require.NoError(t, err)
		require.ErrorContains(t, <-polled, "the token mailer expired")
	})
}
