package access

import (
	"net/http/httptest"
	"testing"

	"github.com/stretchr/testify/require"
)

func TestWithoutTokensARequestThroughAProxyIsNoAdmin(t *testing.T) {
	g, err := Open(Config{Hosts: []string{"tunnel.example", "localhost"}})
	require.NoError(t, err)

	isAdmin := func(host, header string) bool {
		r := httptest.NewRequest("GET", "http://"+host+"/", nil)
		r.RemoteAddr = "127.0.0.1:1"
		r.Header.Set(header, "127.0.0.1")

		actor, err := g.Identify(r)
		require.NoError(t, err)
		require.NoError(t, g.Allow(actor, NeedAny(Producer), "c"))
		return g.Allow(actor, NeedAny(Admin), "") == nil
	}

	require.True(t, isAdmin("localhost:7070", "X-Request-Id"))
	require.False(t, isAdmin("Tunnel.example.:443", "X-Request-Id"))
	for _, header := range []string{"Forwarded", "X-Forwarded-For", "x-forwarded-proto", "X-Real-IP", "Via", "CF-Connecting-IP"} {
		require.False(t, isAdmin("localhost:7070", header), header)
	}
}

func TestAWithheldClaimDeniesButNeverAllows(t *testing.T) {
	var table Table
	table.mappings = map[credential][]mapping{}
	require.NoError(t, table.addMappings(oidcToken, []mappingEntry{
		{Match: map[string]string{"roles": "staff"}, Allow: []string{"consumer:*"}},
		{Match: map[string]string{"groups": "contractors"}, Allow: []string{"admin"}, Deny: []string{"consumer:payroll"}},
		{Match: map[string]string{"groups": "interns", "tid": "other"}, Deny: []string{"consumer:orders"}},
	}))
	may := func(r *rights, role Role, channel string) bool { return NeedAny(role).met(r.allow, r.deny, channel) }

	for marker, value := range map[string]string{"_claim_names.groups": "src1", "hasgroups": "true"} {
		here := combine(table.mappings[oidcToken], claims{"roles": {"staff"}, marker: {value}})
		atOtherNode := combine(table.mappings[oidcToken], here.matched)
		for _, r := range []*rights{here, atOtherNode} {
			require.False(t, may(r, Consumer, "payroll"), marker)
			require.False(t, may(r, Admin, ""), marker)
			require.True(t, may(r, Consumer, "orders"), marker)
		}
	}

	withoutGroups := combine(table.mappings[oidcToken], claims{"roles": {"staff"}, "_claim_names.address": {"src1"}})
	require.True(t, may(withoutGroups, Consumer, "payroll"))
}
