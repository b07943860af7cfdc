package access

import (
	"fmt"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"
)

// filesThatDeny returns a token file for each section in which a deny can be written.
func filesThatDeny(t *testing.T, rule string) []string {
	_, token := entry(t, "shop", "admin")
	deny := fmt.Sprintf("deny: [%q]", rule)
	return []string{
		"tokens:\n" + strings.Replace(token, "deny: []", deny, 1),
		"oidc: [{match: {sub: a}, " + deny + "}]",
		"certificates: [{match: {cn: a}, " + deny + "}]",
	}
}

func TestADenyThatCanNeverMatchIsRejected(t *testing.T) {
	const channelNames, queueNames = "a-z, 0-9, '.'", "the ending .fifo"
	for rule, valid := range map[string]string{
		"consumer:hr,consumer:pay":             channelNames,
		"consumer:hr,pay*":                     channelNames,
		"consumer:HR":                          channelNames,
		"consumer:H*":                          channelNames,
		"consumer::hr":                         channelNames,
		"producer:-*":                          channelNames,
		"producer:h?":                          channelNames,
		"operator:hr/billing":                  channelNames,
		"operator:" + strings.Repeat("a", 200): channelNames,
		"worker:jobs,mail":                     queueNames,
		"worker:jobs.eu":                       queueNames,
		"worker:jobs.e*":                       queueNames,
		"worker:jobs.fi":                       queueNames,
		"worker:.fifo*":                        queueNames,
		"worker:" + strings.Repeat("a", 76) + ".fif*": queueNames,
	} {
		for _, file := range filesThatDeny(t, rule) {
			_, err := ParseTable([]byte(file))
			require.ErrorContains(t, err, fmt.Sprintf("deny: %.64q", rule))
			require.ErrorContains(t, err, valid)
		}
	}
}

func TestADenyThatCanMatchIsAccepted(t *testing.T) {
	for _, rule := range []string{
		"viewer", "admin", "operator", "consumer:*", "consumer:hr.eu_1-a", "producer:hr-*",
		"worker:*", "worker:Jobs", "worker:jobs.fifo", "worker:jobs.*", "worker:jobs.fi*", "worker:jobs.fifo*",
	} {
		for _, file := range filesThatDeny(t, rule) {
			_, err := ParseTable([]byte(file))
			require.NoError(t, err, rule)
		}
	}
}

func TestADenyForSeveralScopesInOneConditionIsRejected(t *testing.T) {
	for _, claim := range []string{"scope", "scp"} {
		_, err := ParseTable([]byte("oidc: [{match: {" + claim + ": read write}, deny: [admin]}]"))
		require.ErrorContains(t, err, `oidc[0]: match: "`+claim+`": the deny can never match, want one scope`)
	}

	_, err := ParseTable([]byte("oidc: [{match: {scope: read, groups: summer interns}, deny: [admin]}]"))
	require.NoError(t, err)
}
