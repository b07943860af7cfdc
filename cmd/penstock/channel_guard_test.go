package main

import (
	"fmt"
	"net/http"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"

	"penstock/client/apitype"
)

const onlyChannelC = "channels:\n- {name: c, semantics: at-least-once, order: none}\n"

func TestApplyStopsAtALikelyMistakeUnlessItsFlagAllowsIt(t *testing.T) {
	const (
		file    = "channels:\n- {name: first, semantics: at-least-once, order: none}\n- {name: c, semantics: at-least-once, order: none}\n"
		removal = `"changes":[{"path":"emitters[a]","from":{}}]`
		failure = `"trial_failed":true,"warnings":["would be poison"]`
	)

	for _, c := range []struct {
		preview, flags, says string
		code                 int
	}{
		{removal, "", "pass --remove-emitters", exitFailed},
		{removal, "--dry-run", "pass --remove-emitters", exitFailed},
		{removal, "--yes --discard --ignore-trial", "pass --remove-emitters", exitFailed},
		{removal, "--remove-emitters", "  - emitters[a]\n", exitOK},
		{removal, "--remove-emitters -o json", "  - emitters[a]\n", exitOK},
		{removal, "--prune --scope=first,c", "  - emitters[a]\n", exitOK},
		{removal, "--prune --scope=*", "delete 1 channel", exitUsage},
		{removal, "--remove-emitters --discard", "c/a: 3 pending, dead or poison events", exitUsage},
		{removal, "--remove-emitters --discard --yes", "delete 1 emitter", exitOK},
		{failure, "--yes --remove-emitters", "would be poison", exitFailed},
		{failure, "--ignore-trial", "would be poison", exitOK},
		{`"rejected":"has deliveries"`, "", "would be rejected", exitFailed},
		{`"changes":[{"path":"emitters[b].delay","from":"24h"}]`, "", "may be sent at once", exitUsage},
		{`"changes":[{"path":"emitters[b].delay","from":"24h"}]`, "--yes", "may be sent at once", exitOK},
		{`"changes":[{"path":"emitters[b].delay","from":"1h","to":"24h"}]`, "", "emitters[b].delay", exitOK},
		{`"changes":[{"path":"emitters[well].delay","from":"24h"}]`, "", "emitters[well].delay", exitOK},
		{`"changes":[{"path":"emitters[b].deliver_at","from":"data.at","to":"data.att"}]`, "", "become poison", exitUsage},
		{`"changes":[{"path":"emitters[b].expire_after","to":"5s"}]`, "", "may be discarded", exitUsage},
		{`"changes":[{"path":"emitters[b].expire_after","from":"5s"}]`, "", "emitters[b].expire_after", exitOK},
		{`"would_lose":{"b":2}`, "", "c/b: 2 events", exitUsage},
		{`"would_lose":{"b":2}`, "--yes", "given up as lost", exitOK},
		{`"changes":[{"path":"semantics","from":"at-least-once","to":"at-most-once"}]`, "", "~ semantics", exitOK},
		{`"untried":["could not try"]`, "", "channel c: could not try", exitOK},
		{`"changes":[{"path":"emitters[a].filter","from":"true"}]`, "", "emitters[a].filter", exitOK},
	} {
		t.Run(c.flags, func(t *testing.T) {
			f := pruneCase{
				cluster: sketch{"first", "c", "old"},
				files:   sketch{"first"},
				responses: map[string]string{
					"GET /v1/cluster":    cluster,
					"GET /v1/ledgers":    `{"ledgers":[` + troubledLedger + `]}`,
					"PUT /v1/channels/c": `{"name":"c","version":2,"changed":true,` + c.preview + `}`,
				},
			}.newCluster(t)

			code, out, errs := cli(t, f, file, strings.Fields("channel apply -f - "+c.flags)...)
			require.Equal(t, c.code, code, errs)
			require.Contains(t, out+errs, c.says)
			require.Contains(t, out+errs, "cluster prod")
			require.Equal(t, c.code == exitOK, len(f.changes()) > 0, "a mistake also stops the channels before it")
		})
	}
}

func TestApplyChangesOnlyTheVersionThatItHasShown(t *testing.T) {
	for compared, want := range map[string]int{
		`{"unchanged":[]}`:             exitFailed,
		`{"unchanged":[{"name":"c"}]}`: exitOK, // An attempt whose response was lost has made the change.
	} {
		f := newFake(t, map[string]string{
			"PUT /v1/channels/c?dry_run=1": `{"name":"c","index":7,"version":2,"changed":true}`,
			"PUT /v1/channels/c":           "412 " + apitype.KindPrecondition,
			"POST /v1/channels/compare":    compared,
		})
		etags := make(chan string, 10)
		front := serving(t, func(w http.ResponseWriter, r *http.Request) {
			if etag := r.Header.Get("If-Match"); etag != "" {
				etags <- etag
			}
			f.Config.Handler.ServeHTTP(w, r)
		})

		code, _, errs := cli(t, front, onlyChannelC, "channel", "apply", "-f", "-")
		require.Equal(t, want, code, errs)
		require.Len(t, etags, 1)
		require.Equal(t, apitype.ChannelETag(7, 2), <-etags)
	}
}

func TestApplyDoesNotReplaceAChannelThatWasCreatedAfterItsPreview(t *testing.T) {
	f := newFake(t, map[string]string{
		"PUT /v1/channels/c?dry_run=1": `{"name":"c","changed":true}`,
		"PUT /v1/channels/c":           "412 " + apitype.KindPrecondition,
		"POST /v1/channels/compare":    `{"unchanged":[]}`,
	})
	conditions := make(chan string, 10)
	front := serving(t, func(w http.ResponseWriter, r *http.Request) {
		if condition := r.Header.Get("If-None-Match"); condition != "" {
			conditions <- condition
		}
		f.Config.Handler.ServeHTTP(w, r)
	})

	code, _, errs := cli(t, front, onlyChannelC, "channel", "apply", "-f", "-")
	require.Equal(t, exitFailed, code, errs)
	require.Contains(t, errs, "it has changed since the comparison")
	require.Len(t, conditions, 1)
	require.Equal(t, "*", <-conditions)
}

func TestAnEmptyVariableIsAnError(t *testing.T) {
	for _, verb := range []string{"apply", "diff", "test"} {
		code, _, errs := cli(t, newFake(t, nil), onlyChannelC, "channel", verb, "-f", "-", "--var", "CLINIC=")
		require.Equal(t, exitUsage, code, errs)
		require.Contains(t, errs, "--var CLINIC is empty")
	}
}

func TestApplyPrintsNoLiteralCredential(t *testing.T) {
	node, _ := realNode(t)

	for _, step := range []struct{ webhook, shows string }{
		{`url: "https://x.example/?k=hush1"`, "https://x.example/?k=REDACTED"},
		{`url: "https://x.example/?k=hush2", headers: {X.Key: hush3}`, "X.Key"},
		{`url: "https://x.example/", headers: {X.Key: hush4, X: hush5}`, `headers.X.Key: "REDACTED" -> "REDACTED"`},
	} {
		file := fileWith("c", "{name: e, kind: webhook, webhook: {"+step.webhook+"}}")
		code, out, errs := cli(t, node, file, "channel", "apply", "-f", "-")

		require.Zero(t, code, errs)
		require.Contains(t, out, step.shows)
		require.NotContains(t, out+errs, "hush")
	}
}

func TestAnUnsetVariableNeverTurnsASafeguardOff(t *testing.T) {
	for flags, says := range map[string]string{
		"--reason --dry-run":             "--reason has no value",
		"--reason --expect-cluster=prod": "--reason has no value",
		"--expect-cluster=":              "--expect-cluster is empty",
	} {
		f := newFake(t, nil)

		code, _, errs := cli(t, f, onlyChannelC, strings.Fields("channel apply -f - "+flags)...)

		require.Equal(t, exitUsage, code, errs)
		require.Contains(t, errs, says)
		require.Empty(t, f.requests)
	}
}

func TestApplyAsksBeforeAtMostOnceEvenIfNoNodeCanPreviewTheChange(t *testing.T) {
	// The queue "work" passes from "first" to "c", so a node rejects the dry run for "c" until "first" has been applied.
	file := fmt.Sprintf(`{"channels":[%s,{"name":"c","semantics":"at-most-once","order":"none","emitters":[
		{"name":"b","kind":"queue"},{"name":"e0","kind":"queue","queue":{"name":"work"}}]}]}`, sketch{"first"}.specs()[0].Canonical())
	stored := fmt.Sprintf(`{"channels":[{"name":"first","version":1,"spec":%s},{"name":"c","version":1,"spec":
		{"name":"c","semantics":"at-least-once","order":"none","emitters":[{"name":"b","kind":"queue"}]}}]}`,
		sketch{"first: work"}.specs()[0].Canonical())

	for flags, want := range map[string]int{"": exitUsage, "--yes": exitOK} {
		f := newFake(t, map[string]string{
			"GET /v1/channels":             stored,
			"GET /v1/ledgers":              `{"ledgers":[{"channel":"c","emitters":[{"emitter":"b","pending":2}]}]}`,
			"PUT /v1/channels/first":       `{"name":"first","version":1,"changed":true}`,
			"PUT /v1/channels/c?dry_run=1": "400 " + apitype.KindBadRequest,
			"PUT /v1/channels/c":           `{"name":"c","version":2,"changed":true}`,
		})

		code, out, errs := cli(t, f, file, strings.Fields("channel apply -f - --remove-emitters "+flags)...)

		require.Equal(t, want, code, out+errs)
		require.Equal(t, want == exitOK, len(f.changes()) > 0)
		require.Contains(t, errs, "c/b: up to 2 events")
	}
}
