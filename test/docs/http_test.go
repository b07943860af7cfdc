package docs

import (
	"strings"
	"testing"

	"github.com/stretchr/testify/require"
)

func TestOperateOverHTTPRunsAsPrinted(t *testing.T) {
	t.Parallel()

	// The guide needs dead letters, a destination that works again, and a node to add.
	_, billing, _ := strings.Cut(bashOf(read(t, "docs/start/three-nodes.md")), "cat > billing.py")
	billing, _, found := strings.Cut(billing, "letters=")
	require.True(t, found)
	setup := `for order in 1 2 3; do echo "{\"order\": $order}" | penstock send orders; done
		until [ "$(penstock dlq list | grep -c orders)" = 3 ]; do sleep 1; done
		node n4 7100
		cat > billing.py` + billing

	out := runInTrialDirectory(t, threeNodes(t), setup,
		bashOf(read(t, "docs/operate/http.md")),
		`while api_retry "/v1/jobs/$job" && [ "$(jq -r .state out.json)" = running ]; do sleep 1; done`,
		`wait $(cat n3.pid) || echo "n3 ended with $?"`,
		`echo "billing got $(wc -l < billing.log)"`,
		`kill -9 $(jobs -p)`)

	// A shell carries on after a failure within a chain of &&, so check the output of each step.
	for _, want := range []string{
		`{"id":"n2","state":"ready"}`,
		`{"id":"n4","status":"ok"}`,
		`{"id":"n3","status":"ok"}`,
		`"status":"delivered"`,
		`{"events":2,`,
		`"total":2,"delivered":2,"failed":0}`,
		`{"id":"n4","reachable":true,"sole_history_until":null}`,
		`"dry_run":true,"complete":true,"total":3,"selected":3,`,
		`"actor":"ada","action":"cluster.promote","ids":["n4"],"result":"success"`,
		"n3 ended with 15",
		"billing got 6",
	} {
		require.Contains(t, out, want)
	}
	require.Regexp(t, `{"id":"[0-9a-f]{32}","reason":`, out)
	require.NotContains(t, out, "urn:penstock:problem")
}

func TestREADMECopiesItsRecipesFromOperateOverHTTP(t *testing.T) {
	recipes := blocks(read(t, "README.md"), "bash")
	require.Len(t, recipes, 2)
	require.Subset(t, blocks(read(t, "docs/operate/http.md"), "bash"), recipes)
}
