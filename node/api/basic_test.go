package api

import (
	"encoding/base64"
	"net/http/httptest"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"

	"penstock/node/access"
)

const textType = "Content-Type: text/plain"

func basic(password string) string {
	return "Authorization: Basic " + base64.StdEncoding.EncodeToString([]byte("anyone:"+password))
}

func TestATokenIsAPasswordOnlyForSendingEvents(t *testing.T) {
	s, tokens, _ := guarded(t)
	s.Put(orders())

	s.call("POST", ordersPath, "a", textType, basic(tokens["producer"])).ok(nil)
	s.call("POST", ordersPath, "a", textType, basic(tokens["other"])).problem(403, "forbidden")

	for _, wrong := range []string{basic(access.NewToken()), basic(""), "Authorization: Basic !", "X-None: 1"} {
		a := s.call("POST", ordersPath, "a", textType, wrong)
		a.problem(401, "unauthorized")
		require.Equal(t, []string{`Bearer realm="penstock"`, `Basic realm="penstock"`}, a.header.Values("WWW-Authenticate"))
	}

	for _, r := range s.api.routes {
		if r.need.Public() || r.takes == fromProducers {
			continue
		}
		method, path, _ := strings.Cut(strings.NewReplacer("{", "", "}", "", "...", "").Replace(r.pattern), " ")
		a := s.call(method, path, "", basic(tokens["all"]))
		a.problem(401, "unauthorized")
		require.Equal(t, []string{`Bearer realm="penstock"`}, a.header.Values("WWW-Authenticate"), r.pattern)
	}
}

// A browser posts text/plain to any site without asking it first.
func TestAPageOfAnotherSiteCannotSendWithAPasswordOrToAnOpenNode(t *testing.T) {
	s, tokens, _ := guarded(t)
	open := newSurface(t)
	s.Put(orders())
	open.Put(orders())
	for _, page := range []string{"Origin: https://evil.example", "Origin: null", "Sec-Fetch-Site: cross-site", "Sec-Fetch-Site: same-site"} {
		s.call("POST", ordersPath, "a", textType, page, basic(tokens["producer"])).problem(403, "forbidden")
		open.call("POST", ordersPath, "a", textType, page, "RemoteAddr: 10.0.0.1:1").problem(403, "forbidden")
		asked := s.call("POST", ordersPath, "a", textType, page)
		asked.problem(401, "unauthorized")
		require.NotContains(t, strings.Join(asked.header.Values("WWW-Authenticate"), ","), "Basic", "the browser would ask for a password")
		s.call("POST", ordersPath, "a", textType, page, "Authorization: Bearer "+tokens["producer"]).ok(nil)
	}
}

// The listener lets known callers pass when unauthenticated callers hold all connections.
func TestTheListenerKnowsAProducerByItsPassword(t *testing.T) {
	s, tokens, _ := guarded(t)
	r := httptest.NewRequest("POST", ordersPath, nil)
	r.SetBasicAuth("anyone", tokens["producer"])
	require.Equal(t, "producer", s.deps.Access.Recognize(r).Name)
	r.Header.Set("Origin", "https://evil.example")
	require.False(t, s.deps.Access.Recognize(r).Known())
}
