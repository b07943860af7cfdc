package main

import (
	"encoding/json"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"

	"penstock/client/apitype"
)

func TestJSONOutputIsTheResponseOfTheAPI(t *testing.T) {
	const file = "channels:\n  - {name: c, semantics: at-least-once, order: none}\n"
	spec := json.RawMessage(`{"name":"c"}`)
	channel := apitype.Channel{Name: "c", Index: 1, Version: 2, Spec: spec, FilesInDataDir: []string{"e"}}
	cluster := apitype.Cluster{FeatureLevel: 1, Members: []apitype.Member{{ID: "n1"}}}

	for _, c := range []struct {
		command, route string
		response       any
		listedUnder    string // if the command may send several requests
	}{
		{"channel show c", "GET /v1/channels/c", channel, ""},
		{"channel list", "GET /v1/channels", map[string]any{"channels": []apitype.Channel{channel}}, ""},
		{"channel apply -f -", "PUT /v1/channels/c", apitype.Applied{Name: "c", Changed: true, Spec: spec}, "channels"},
		{"channel apply -f - --dry-run", "PUT /v1/channels/c", apitype.ChannelPreview{Name: "c", DryRun: true}, "channels"},
		{"connector check c", "POST /v1/channels/c/check", apitype.ConnectorCheck{Channel: "c", Node: "n1"}, "checks"},
		{"explain a", "GET /v1/events/a", apitype.Explained{Events: []apitype.ExplainedEvent{{Deliveries: []apitype.Delivery{{Emitter: "e"}}}}}, ""},
		{"dlq list --state dead", "GET /v1/dlq", map[string]any{"dead_letters": []apitype.DeadLetter{{ID: "d", Epoch: 3, InReplay: true}}}, ""},
		{"cluster status", "GET /v1/cluster", cluster, ""},
		{"audit", "GET /v1/audit", map[string]any{"records": []apitype.AuditRecord{{Seq: 1, Actor: "a"}}}, ""},
		{"replay c/e --from-index 1 --dry-run", "POST /v1/jobs", apitype.JobPreview{DryRun: true, Selected: 1}, ""},
	} {
		response, err := json.Marshal(c.response)
		require.NoError(t, err)
		want := string(response)
		if c.listedUnder != "" {
			want = `{"` + c.listedUnder + `":[` + want + `]}`
		}

		_, stdout, stderr := cli(t, newFake(t, map[string]string{c.route: string(response)}), file, strings.Fields(c.command+" -o json")...)
		require.JSONEq(t, want, stdout, "%s: %s", c.command, stderr)
	}
}
