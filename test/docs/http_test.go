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

	// Adding a node that is already a voter succeeds too.
	addAgain := bashOf(sectionOf(t, "docs/operate/http.md", "## Add a node"))

	out := runInTrialDirectory(t, threeNodes(t), setup,
		bashOf(read(t, "docs/operate/http.md")),
		`echo "again: $(`+addAgain+`)"`,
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
		`again: {"id":"n4","status":"ok"}`,
		"n3 ended with 15",
		"billing got 6",
	} {
		require.Contains(t, out, want)
	}
	require.Regexp(t, `{"id":"[0-9a-f]{32}","reason":`, out)

	// api_retry prints the 503s that it waits through, but nothing may be refused.
	for line := range strings.Lines(out) {
		if strings.Contains(line, "urn:penstock:problem") {
			require.Contains(t, line, `"status":503`)
		}
	}
}

func TestOperateOverHTTPReplaysADeadLetterOfTheDemo(t *testing.T) {
	t.Parallel()
	const path, demo = "docs/operate/http.md", "URL=http://127.0.0.1:7070 CA=none TOKEN="
	page := read(t, path)
	require.Contains(t, page, demo)
	_, helpers, _ := strings.Cut(blocks(page, "bash")[0], "\n")

	out := besideDev(t, "penstock dev --demo &",
		`until [[ $(penstock dlq list 2>&1) = *orders* ]]; do sleep 0.1; done`,
		"curl -X POST http://127.0.0.1:7074/fix",
		demo, helpers, bashOf(sectionOf(t, path, "## Replay one")))

	require.Contains(t, out, `"status":"delivered"`)
}

func TestAPIRetrySaysWhyItWaitsButStopsAtARefusal(t *testing.T) {
	t.Parallel()
	helpers := blocks(read(t, "docs/operate/http.md"), "bash")[0]
	_, helpers, _ = strings.Cut(helpers, "\n")

	out := besideDev(t, "penstock dev &", "URL=http://127.0.0.1:7070 CA=none TOKEN=", helpers,
		`api_retry '/v1/dlq?channel=ordres' || echo "refused with $code"`,
		`api_retry /v1/cluster/members -d '{"id": "n44", "suffrage": "voter"}' 2> waiting.txt & waiting=$!`,
		`until grep -s n44 waiting.txt; do kill -0 $waiting; sleep 0.1; done`)

	require.Contains(t, out, "refused with 404")
	require.Contains(t, out, `"status":503`)
}
