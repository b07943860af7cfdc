package main

import (
	"os"
	"path/filepath"
	"regexp"
	"testing"

	"github.com/stretchr/testify/require"

	"penstock/client"
)

// searchFake has the channels a and b with these pages, and a third one that the caller may not consume.
func searchFake(t *testing.T, a, b string) *fake {
	return newFake(t, map[string]string{
		"GET /v1/whoami":            `{"roles":[{"role":"consumer","channels":["a","b"]}]}`,
		"GET /v1/channels":          `{"channels":[{"name":"a"},{"name":"b"},{"name":"secret"}]}`,
		"GET /v1/channels/a/search": a, "GET /v1/channels/b/search": b,
	})
}

func TestSearchMergesTheChannelsNewestFirst(t *testing.T) {
	f := searchFake(t, `{"events":[{"position":"9.0","id":"e9"},{"position":"3.0","id":"e3"}]}`,
		`{"events":[{"position":"5.1","id":"e5","deliveries":[{"emitter":"billing","state":"dead"}]}]}`)
	code, out, errs := cli(t, f, "", "search", "order=4711")
	require.Zero(t, code, errs)
	require.Equal(t, []string{"e9", "e5", "billing: dead", "e3"}, regexp.MustCompile(`e\d|billing: \w+`).FindAllString(out, -1))
	_, out, _ = cli(t, f, "", "search", "4711", "-n", "1", "-o", "json")
	require.JSONEq(t, `{"channel":"a","position":"9.0","id":"e9","accepted_at":"","source":"","type":"","size":0}`, out)
}

func TestSearchNeedsNoListOfChannelsIfTheRoleNamesThem(t *testing.T) {
	f := newFake(t, map[string]string{
		"GET /v1/whoami":            `{"roles":[{"role":"consumer","channels":["a"]}]}`,
		"GET /v1/channels/a/search": `{"events":[{"position":"9.0","id":"e9"}]}`,
	})
	code, out, errs := cli(t, f, "", "search", "4711")
	require.Zero(t, code, errs)
	require.Contains(t, out, "e9")
}

func TestSearchWithoutAResultSaysWhereTheHistoryEnds(t *testing.T) {
	f := searchFake(t, `{"examined":2,"history_from":"2026-01-01T00:00:00Z"}`, `{"examined":3,"partly_deleted":true,"history_from":"2026-01-02T00:00:00Z"}`)
	code, out, errs := cli(t, f, "", "search", "4711")
	require.Equal(t, exitNoMatch, code)
	require.Empty(t, out)
	require.Regexp(t, `^No event matches. Searched 5 events in 2 channels, back to 2026-01-02T00:00:00Z.* The history ends there`, errs)
}

func TestASearchForAFieldThatNoEventHasFailsAndNamesAnother(t *testing.T) {
	const missing = `{"examined":2,"field":{"compared":2,"similar":["customer.email"]}}`

	code, _, errs := cli(t, searchFake(t, missing, missing), "", "search", "email=x")
	require.Equal(t, exitFailed, code)
	require.Regexp(t, "no event has the field email.*did you mean customer.email", errs)

	code, _, errs = cli(t, searchFake(t, missing, `{"examined":1,"field":{"compared":1,"present":true}}`), "", "search", "email=x")
	require.Equal(t, exitNoMatch, code, errs)
}

func TestSearchTakesTheSyntaxOfTheConsole(t *testing.T) {
	for _, arguments := range [][]string{
		{"channel:b type:sale name=Ann Lee cents>5"},
		{"b", `type:sale name="Ann Lee" cents > 5`},
		{"type:sale", "name=Ann Lee", "cents>5", "channel:b"},
	} {
		f := searchFake(t, `{"events":[{"position":"9.0","id":"e9"}]}`, `{}`)
		code, _, errs := cli(t, f, "", append([]string{"search"}, arguments...)...)
		require.Equal(t, exitNoMatch, code, errs)
		require.Contains(t, errs, `type:"sale" and the field name = "Ann Lee" and the field cents > 5`)
	}

	for message, arguments := range map[string][]string{
		"no closing quote":    {`name="Ann`},
		"two channels":        {"a", "channel:b"},
		"two values for type": {"type:x", "--type", "y"},
	} {
		code, _, errs := cli(t, searchFake(t, `{}`, `{}`), "", append([]string{"search"}, arguments...)...)
		require.Equal(t, exitUsage, code, errs)
		require.Contains(t, errs, message)
	}
}

func TestASearchTermIsAWordAFieldOrAnExpression(t *testing.T) {
	for _, want := range []client.SearchOptions{
		{Word: "4711"}, {Word: "ada@example.com"}, {Word: "YWJj=="}, {Word: "event.created"}, {Word: "https://x.example/?a=b"},
		{Field: "order=4711"}, {Field: "customer.name=Ada L"},
		{Filter: "data.order==4711"}, {Filter: "data.cents>5"}, {Filter: "has(data.x)"}, {Filter: `event.type.startsWith("a")`},
	} {
		var got client.SearchOptions
		got.SetTerm(want.Word + want.Field + want.Filter)
		require.Equal(t, want, got)
	}
	var spaced client.SearchOptions
	spaced.SetTerm("order = 4711")
	require.Equal(t, client.SearchOptions{Field: "order=4711"}, spaced)
}

func TestConfigCheckTakesTheFlagsOfTheServer(t *testing.T) {
	file := filepath.Join(t.TempDir(), "node.yaml")
	require.NoError(t, os.WriteFile(file, []byte("cluster: {name: try}\n"), 0o600))
	_, _, errs := cli(t, newFake(t, nil), "", "config", "check", file)
	require.Contains(t, errs, "with --id")
	_, _, errs = cli(t, newFake(t, nil), "", "config", "check", file, "--id", "n1", "--data-dir", t.TempDir())
	require.NotRegexp(t, `node\.id|node\.data_dir|unknown flag`, errs)
}
