package webhook

import (
	"io"
	"net/http"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"

	"penstock/internal/testkit/bubble"
)

func TestASuccessfulResponseIsDescribedButNotKept(t *testing.T) {
	for name, c := range map[string]struct {
		contentType, body string
		chunked           bool
		mediaType         string
		bytes             uint32
		atLeast           bool
	}{
		"a login page":    {contentType: "Text/HTML; charset=utf-8", body: "Sign in", mediaType: "text/html", bytes: 7},
		"an unknown type": {contentType: "text/secret", body: "token", mediaType: "other", bytes: 5},
		"no body":         {},
		"chunks":          {body: "token", chunked: true, bytes: 5},
		"too many chunks": {body: strings.Repeat("x", drainedBytes+1), chunked: true, bytes: drainedBytes, atLeast: true},
	} {
		bubble.Run(t, name, func(t *testing.T) {
			result := resultOf(t, func(w http.ResponseWriter, _ *http.Request) {
				w.Header().Set("Content-Type", c.contentType)
				if c.chunked {
					w.(http.Flusher).Flush()
				}
				_, _ = io.WriteString(w, c.body)
			})

			require.True(t, result.OK)
			require.Empty(t, result.Body.For(true))
			require.Equal(t, c.mediaType, result.Content.MediaType())
			require.Equal(t, c.bytes, result.Content.Bytes)
			require.Equal(t, c.atLeast, result.Content.AtLeast)
		})
	}
}

func TestARedirectShowsItsHostAndPathOnlyToConsumers(t *testing.T) {
	withSecret := func(c *Config) { c.Webhook.Headers = map[string]string{"X-Key": "hush?hush"} }

	for location, want := range map[string]string{
		"https://sso.example/login?state=hush":  `^Location: https://sso.example/login$`,
		"https://me:hush@sso.example/a@b#hush":  `^Location: https://sso.example/a@b$`,
		"//sso.example/login;jsessionid=hush":   `^Location: //sso.example/login$`,
		"https://sso.example/hush?hush/welcome": `^Location: https://sso.example/.+/welcome$`,
		"https://me:hush#x@sso.example/":        `^Location: not a valid URL$`,
		"/login?next=hush":                      `^Location: http://[^/]+/login$`,
	} {
		bubble.Run(t, location, func(t *testing.T) {
			result := resultOf(t, func(w http.ResponseWriter, _ *http.Request) {
				w.Header().Set("Location", location)
				w.WriteHeader(http.StatusFound)
				_, _ = io.WriteString(w, "See "+location)
			}, withSecret)

			require.Regexp(t, want, result.Body.For(true))
			require.NotContains(t, result.Body.For(true), "hush")
			require.Empty(t, result.Body.For(false))
			require.Equal(t, "302 Found (redirects are not followed)", result.Reason)
		})
	}
}
