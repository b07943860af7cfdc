package api

import (
	"net/http/httptest"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"

	"penstock/client/apitype"
	"penstock/cluster"
	"penstock/node/access"
)

func TestWhoAmIAgreesWithWhatTheNodeAllows(t *testing.T) {
	s := newSurface(t)
	s.ReadIndexError = cluster.ErrNoLeader // a login needs no quorum
	as := s.withEntries(map[string]string{
		"mixed":  `allow: [operator, "consumer:*", "producer:orders source=/a", "producer:orders source=/b", "producer:pay-*"], deny: ["consumer:pay*", "producer:p*"]`,
		"blind":  `allow: [admin, "consumer:*"], deny: [viewer]`,
		"prefix": `allow: ["consumer:pay*"], deny: ["consumer:pay-eu"]`,
	})

	callers := map[string]apitype.Caller{}
	for name, header := range as {
		var c apitype.Caller
		s.call("GET", "/v1/whoami", "", header).ok(&c)
		callers[name] = c

		r := httptest.NewRequest("GET", "/", nil)
		r.Header.Set("Authorization", strings.TrimPrefix(header, "Authorization: "))
		actor, err := s.deps.Access.Identify(r)
		require.NoError(t, err)
		for _, role := range access.Roles {
			for _, channel := range []string{"", "orders", "pay", "pay-eu", "pay-us"} {
				allowed := s.deps.Access.Allow(actor, access.NeedAny(role), channel) == nil
				require.Equal(t, allowed, c.Has(string(role), channel), "%s as %s of %q", name, role, channel)
			}
		}
	}

	require.Equal(t, apitype.Caller{
		Name:       "mixed",
		Credential: "token",
		Roles: []apitype.GrantedRole{
			{Role: "producer", Channels: []string{"orders"}, Except: []string{"p*"}}, {Role: "consumer", Channels: []string{"*"}, Except: []string{"pay*"}},
			{Role: "viewer"}, {Role: "operator"},
		},
	}, callers["mixed"])
}

func TestANodeWithoutTokensSaysSo(t *testing.T) {
	s := newSurface(t)
	for address, local := range map[string]bool{"127.0.0.1": true, "192.0.2.7": false} {
		var c apitype.Caller
		s.call("GET", "/v1/whoami", "", "RemoteAddr: "+address+":5").ok(&c)
		require.Equal(t, "anonymous@"+address, c.Name)
		require.Equal(t, "none", c.Credential)
		require.True(t, c.OpenNode)
		require.True(t, c.Has("consumer", ""))
		require.True(t, c.Has("viewer", ""))
		require.Equal(t, local, c.Has("operator", ""))
		require.Equal(t, local, c.Has("admin", ""))
	}
}
