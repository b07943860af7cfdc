package main

import (
	"io"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"

	"penstock/client"
)

func TestApplyRemovesASourceOnlyWithItsFlag(t *testing.T) {
	const removal = `{"name":"c","version":2,"changed":true,"changes":[{"path":"sources[shop]","from":{}}]}`
	const edit = `{"name":"c","version":2,"changed":true,"changes":[{"path":"sources[shop].start_offsets","from":{}}]}`

	for _, c := range []struct {
		preview, flags string
		code           int
	}{
		{removal, "", exitFailed},
		{removal, "--dry-run", exitFailed},
		{removal, "--yes --discard --remove-emitters --prune --scope=c", exitFailed},
		{removal, "--remove-sources", exitOK},
		{edit, "", exitOK},
	} {
		f := pruneCase{cluster: sketch{"c"}, responses: map[string]string{"PUT /v1/channels/c": c.preview}}.newCluster(t)

		code, _, errs := cli(t, f, onlyChannelC, strings.Fields("channel apply -f - "+c.flags)...)

		require.Equal(t, c.code, code, "%s: %s", c.flags, errs)
		require.Equal(t, c.code == exitOK, len(f.changes()) > 0, c.flags)
		require.Equal(t, c.code != exitOK, strings.Contains(errs, "(shop), which can drop"), errs)
	}
}

func TestDevRemovesASourceOnlyWithItsFlag(t *testing.T) {
	for _, allowed := range []bool{false, true} {
		f := newFake(t, map[string]string{"PUT /v1/channels/c": `{"name":"c","version":2,"changes":[{"path":"sources[shop]","from":{}}]}`})
		c, err := client.New(client.Config{Addresses: []string{f.URL}})
		require.NoError(t, err)
		t.Cleanup(c.Close)

		s := newDevSpec(&app{stderr: io.Discard}, devOptions{files: []string{saveIn(t, t.TempDir(), "c.yaml", onlyChannelC)}, removeSources: allowed})
		require.NoError(t, s.load(s.read()))

		err = s.apply(t.Context(), c)
		require.Equal(t, allowed, err == nil, err)
		require.Equal(t, allowed, len(f.changes()) > 0)

		require.ErrorIs(t, putSample(t.Context(), c, "c", []byte("{}")), errHasSources)
	}
}

// withSourceAndBacklog returns a cluster whose channel "old" has a source. Its deletion discards 38 events.
func withSourceAndBacklog(t *testing.T) *fake {
	const old = `{"name":"old","spec":{"name":"old","sources":[{"name":"shop"}]}}`
	return newFake(t, map[string]string{
		"GET /v1/channels":            `{"channels":[{"name":"c","spec":{"name":"c"}},` + old + `]}`,
		"GET /v1/channels/old":        old,
		"GET /v1/channels/old/ledger": `{"channel":"old"}`,
		"GET /v1/ledgers":             `{"ledgers":[{"channel":"old"}]}`,
		"GET /v1/jobs":                "{}",
		"PUT /v1/channels/c":          "{}",
		"DELETE /v1/channels/old":     `{"name":"old","discarded":38,"aborted_jobs":1,"removed_sources":["shop"]}`,
	})
}

func TestPruneDeletesAChannelWithASourceOnlyWithTheFlagForSources(t *testing.T) {
	f := withSourceAndBacklog(t)

	code, _, errs := cli(t, f, onlyChannelC, strings.Fields("channel apply -f - --prune --scope=* --discard --yes")...)

	require.Equal(t, exitFailed, code)
	require.Contains(t, errs, "pass --remove-sources")
	require.Empty(t, f.changes())
}

func TestADeletionNamesItsSourcesAndReportsWhatWasReallyDiscarded(t *testing.T) {
	for _, command := range []string{"channel delete old", "channel apply -f - --prune --scope=* --remove-sources"} {
		args := strings.Fields(command + " --discard --yes")

		code, out, errs := cli(t, withSourceAndBacklog(t), onlyChannelC, args...)
		require.Zero(t, code, errs)
		require.Contains(t, errs, "old/shop: the source is removed")
		require.Contains(t, errs, "events that arrive in the meantime")
		require.Contains(t, out, "discarded 38 events, aborted 1 job, removed source shop")

		_, out, _ = cli(t, withSourceAndBacklog(t), onlyChannelC, append(args, "-o", "json")...)
		require.Regexp(t, `"discarded": ?38`, out)
	}
}
