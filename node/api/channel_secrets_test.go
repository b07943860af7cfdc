package api

import (
	"fmt"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"
)

func (s *surface) putWebhook(fields string) response {
	return s.call("PUT", "/v1/channels/c", `{"semantics":"at-least-once","order":"none","emitters":[{"name":"e","kind":"webhook","webhook":{`+fields+`}}]}`)
}

func TestViewersSeeNoLiteralQueryOrHeaderValues(t *testing.T) {
	s := newSurface(t)
	s.putWebhook(`"url":"https://x.example/in?k=hush&hush&hush==","headers":{"X-Auth":"hush","X-Ref":"${env:A}"}`).ok(nil)
	for _, path := range []string{"/v1/channels", "/v1/channels/c"} {
		var shown any
		s.get(path).ok(&shown)
		require.NotContains(t, fmt.Sprint(shown), "hush")
		require.Contains(t, fmt.Sprint(shown), "https://x.example/in?k=REDACTED&")
		require.Contains(t, fmt.Sprint(shown), "${env:A}")
	}
	stored, _ := s.deps.Machine.Channel("c")
	require.Equal(t, 4, strings.Count(string(stored.Spec.Canonical()), "hush"), "the emitter keeps the real values")
	s.putWebhook(`"url":"https://x.example/","headers":{"X-Auth":"REDACTED"}`).problem(400, "bad-request") // another URL
}
