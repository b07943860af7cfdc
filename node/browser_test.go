package node

import (
	"net/http"
	"net/http/httptest"
	"net/url"
	"testing"

	"github.com/stretchr/testify/require"

	"penstock/internal/testkit/bubble"
	"penstock/node/access"
)

const chrome = "Mozilla/5.0 (X11; Linux x86_64) Chrome/156.0.0.0"

func TestAPageWithoutOriginOrFetchHeadersReachesNoPort(t *testing.T) {
	bubble.Test(t, func(t *testing.T) {
		cfg := single(t)
		cfg.Node.SQS = bubble.FreeAddr(t)
		s := startSite(t, cfg)
		s.putChannel("orders")
		api, sqs := "http://"+cfg.Node.HTTP, "http://"+cfg.Node.SQS
		require.Equal(t, 200, s.visit(sqs, url.Values{"Action": {"CreateQueue"}, "QueueName": {"jobs"}}).StatusCode)

		for _, path := range []string{"/v1/channels/orders/search", "/v1/channels/orders/events", "/v1/dlq/export", "/metrics", "/console/events"} {
			require.Equal(t, 403, s.visit(api+path, nil, "User-Agent", chrome).StatusCode, path)
			require.Equal(t, 200, s.visit(api+path, nil, "User-Agent", "curl/8.5.0").StatusCode, path)
		}
		remove := url.Values{"Action": {"DeleteQueue"}, "QueueUrl": {"jobs"}}
		require.Equal(t, 403, s.visit(sqs, remove, "User-Agent", chrome).StatusCode)
		for _, agent := range []string{chrome, "disguised", ""} {
			require.Equal(t, 403, s.visit(sqs+"?"+remove.Encode(), nil, "User-Agent", agent).StatusCode, agent)
		}
		const signature = "AWS4-HMAC-SHA256 Credential=any/20000101/us-east-1/sqs/aws4_request, SignedHeaders=host, Signature=0"
		require.Equal(t, 200, s.visit(sqs+"?"+remove.Encode(), nil, "Authorization", signature).StatusCode, "the queue was still there")
	})
}

func TestWithoutHTTPSOnlyTheConsolesOwnPagesRunASearch(t *testing.T) {
	bubble.Test(t, func(t *testing.T) {
		s := startSiteWithTokens(t)
		s.token = s.tokens["root"]
		s.putChannel("orders")
		ask[map[string]any](s.running, "POST /v1/channels/orders/events", `{"card":"visa4111"}`)
		s.logIn("root")

		for _, search := range []string{"events?channel=orders&filter=has(data.card)", "find?q=some-id"} {
			for _, referer := range []string{"", "http://wiki.example/"} {
				require.Equal(t, 403, s.visit(search, nil, "User-Agent", chrome, "Referer", referer).StatusCode, "a fetch")
				linked := s.visit(search, nil, "User-Agent", chrome, "Referer", referer, "Upgrade-Insecure-Requests", "1")
				require.Contains(t, linked.html, "may have come from another site")
				require.NotContains(t, linked.html, "visa4111")
			}

			own := s.visit(search, nil, "User-Agent", chrome, "Referer", s.home)
			require.Equal(t, 200, own.StatusCode)
			require.NotContains(t, own.html, "another site")
		}
	})
}

func TestANodeWithoutTokensServesOnlyItsOwnNames(t *testing.T) {
	cfg := single(t)
	cfg.Auth.AllowedHosts = []string{"penstock.example"}
	cfg.Node.SQSURL = "https://queues.example:8443"
	authorizer, err := access.Open(cfg.Access(nil, nil))
	require.NoError(t, err)

	for host, served := range map[string]bool{
		"Penstock.example:7070": true, "queues.example": true, "10.0.0.7:7070": true, "localhost": true,
		"evil.example:7070": false, "evil.penstock.example": false,
	} {
		r := httptest.NewRequest(http.MethodGet, "http://"+host+"/", nil) // from another machine
		_, err := authorizer.Identify(r)
		require.Equal(t, served, err == nil, "%s: %v", host, err)
	}
}
