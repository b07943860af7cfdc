package main

import (
	"fmt"
	"path/filepath"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"

	"penstock/internal/spec"
)

func TestScopeKeepsOneTeamFromChangingTheChannelsOfAnother(t *testing.T) {
	cluster := sketch{"shop-a", "shop-old: failed", "shopping", "legacy", "legacy2"}

	checkPruneCases(t, map[string]pruneCase{
		"prefixes and names": {
			cluster:     cluster,
			files:       sketch{"shop-a"},
			flags:       "--prune --scope shop-*,legacy",
			wantChanges: "PUT shop-a, DELETE shop-old, DELETE legacy",
		},
		"the first run of a new team": {
			cluster:     cluster,
			files:       sketch{"crm-a"},
			flags:       "--prune --scope crm-*",
			wantChanges: "PUT crm-a",
		},
		"a file declares another team's channel": {
			cluster:   cluster,
			files:     sketch{"crm-a", "shop-a"},
			flags:     "--scope crm-*",
			wantError: `"shop-a", which is outside the scope`,
		},
		"another team has a redrive to a pruned channel": {
			cluster:     append(sketch{"crm-a: work>failed"}, cluster...),
			files:       sketch{"shop-a"},
			flags:       "--prune --scope shop-*",
			wantChanges: "PUT shop-a",
			wantError:   `"crm-a" stays`,
		},
		"no scope":       {cluster: cluster, files: sketch{"shop-a"}, flags: "--prune", wantError: "--scope"},
		"an empty scope": {cluster: cluster, files: sketch{"shop-a"}, flags: "--scope=", wantError: "--scope"},
		"a bad scope":    {cluster: cluster, files: sketch{"shop-a"}, flags: "--scope *-a", wantError: "--scope"},
	})
}

func TestDiffOfAViewerNeitherComparesNorSendsRedactedValues(t *testing.T) {
	file := func(host, key string) string {
		return fileWith("a", fmt.Sprintf("{name: h, kind: webhook, webhook: {url: 'https://%s/?k=%s', headers: {X-Team: %[2]s}}}", host, key))
	}
	stored, err := spec.ParseYAML([]byte(file("one.example", "REDACTED")))
	require.NoError(t, err)
	f := newFake(t, map[string]string{
		"GET /v1/whoami":   `{"roles":[{"role":"viewer"}]}`,
		"GET /v1/channels": fmt.Sprintf(`{"channels":[{"name":"a","version":1,"spec":%s},{"name":"b","spec":{"name":"b"}}]}`, stored[0].Canonical()),
	})

	for host, want := range map[string]int{"one.example": exitOK, "two.example": exitDrift} {
		code, out, errs := cli(t, f, file(host, "guess"), "channel", "diff", "-f", "-")
		require.Equal(t, want, code, out+errs)
		require.Contains(t, out, "? emitters[h].webhook.headers[X-Team]")
		require.Contains(t, out, "? emitters[h].webhook.url")
		require.NotContains(t, out+errs+fmt.Sprint(f.requests), "guess")
	}
	require.NotRegexp(t, "PUT|POST", fmt.Sprint(f.requests))
}

func TestVariablesLetOneFileServeTwoEnvironments(t *testing.T) {
	cluster, _ := realNode(t)
	dir := directoryOf(t, map[string]string{
		"a.yaml":       "\uFEFF" + fileWith("a", `{name: h, kind: webhook, concurrency: $(N), filter: 'data.x != "$$(N)"', webhook: {url: 'https://$(HOST)/'}}`),
		"staging.vars": "HOST=staging.example\nN=2\n",
	})
	run := func(want int, line string) string {
		t.Helper()
		code, out, errs := cli(t, cluster, "", append(strings.Fields("channel "+line), "-f", dir)...)
		require.Equal(t, want, code, out+errs)
		return out + errs
	}
	staging := " --var-file " + filepath.Join(dir, "staging.vars")

	require.Contains(t, run(exitFailed, "apply --var N=2"), "HOST has no value")
	run(exitOK, "apply"+staging)
	run(exitOK, "diff"+staging)
	require.Contains(t, run(exitDrift, "diff --var HOST=prod.example"+staging), "https://prod.example/")

	_, shown, _ := cli(t, cluster, "", "channel", "show", "a", "-o", "yaml")
	code, _, errs := cli(t, cluster, shown, "channel", "diff", "-f", "-")
	require.Zero(t, code, errs)
}
