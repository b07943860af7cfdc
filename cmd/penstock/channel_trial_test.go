package main

import (
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"

	"penstock/client/apitype"
)

const trialSpec = `channels:
  - name: shop
    semantics: at-least-once
    order: none
    schema: {required: [price]}
    emitters:
      - {name: big, kind: stdout, filter: data.price * 2 > 100}
      - {name: pings, kind: stdout, types: [ping]}
  - name: slack
    semantics: at-least-once
    order: none
    inbound: {scheme: slack, secrets: ["${env:PENSTOCK_SECRET_UNSET}"]}
    emitters:
      - {name: clicks, kind: stdout, types: [block_actions], filter: data.n == 1}
`

// trialLines runs "channel test", and returns the rows of its table with single spaces. It checks that only
// poison and rejections fail the command.
func trialLines(t *testing.T, f *fake, stdin string, args ...string) (lines []string) {
	t.Helper()
	file := filepath.Join(t.TempDir(), "channels.yaml")
	require.NoError(t, os.WriteFile(file, []byte(trialSpec), 0o600))
	code, stdout, stderr := cli(t, f, stdin, append([]string{"channel", "test", "-f", file}, args...)...)
	if strings.Contains(stdout, "poison") || strings.Contains(stdout, "rejected") {
		require.Equal(t, exitFailed, code)
		require.Contains(t, stderr, "events would be poison or rejected")
	} else {
		require.Zero(t, code, stderr)
	}
	for line := range strings.Lines(stdout) {
		lines = append(lines, strings.Join(strings.Fields(line), " "))
	}
	return lines[1:]
}

func TestChannelTestShowsEachVerdictWithoutACluster(t *testing.T) {
	require.Equal(t, []string{
		"1 - penstock.event big match -",
		"1 - penstock.event pings filtered -",
		"2 a ping big poison 1:12: * cannot take this string and number",
		"2 a ping pings match -",
		"3 - - (all) rejected source: is required and must not be empty",
		"4 - penstock.event (all) rejected data: does not satisfy the channel's schema: at the top: missing property 'price'",
	}, trialLines(t, nil, `{"price": 60.5}
		[{"specversion":"1.0","id":"a","source":"/s","type":"ping","data":{"price":"60"}}, {"specversion":"1.0","id":"b","type":"t"}] {}`,
		"shop", "--events", "-"))

	require.Equal(t, []string{"1 t1 block_actions clicks match -"},
		trialLines(t, nil, `payload={"type":"block_actions","trigger_id":"t1","n":1}`,
			"slack", "--events", "-", "-H", "Content-Type: application/x-www-form-urlencoded"))
}

func TestChannelTestOnlyReadsTheNewestEvents(t *testing.T) {
	line := func(index, price string) string {
		return `{"specversion":"1.0","id":"e` + index + `","source":"/s","type":"t","penstockindex":` + index + `,"penstockordinal":0,"data":{"price":` + price + "}}\n"
	}
	f := newFake(t, map[string]string{"GET /v1/channels/shop/events": line("7", "70") + line("8", "1")})
	require.Equal(t, []string{"8.0 e8 t big filtered -", "8.0 e8 t pings filtered -"}, trialLines(t, f, "", "shop", "-n", "1"))
	for _, request := range f.requests {
		require.True(t, strings.HasPrefix(request, "GET "), request)
	}
}

func TestChannelTestFailsForAFieldThatNoEventHas(t *testing.T) {
	file := filepath.Join(t.TempDir(), "channels.yaml")
	text := "channels: [{name: c, semantics: at-least-once, order: none, emitters: [{name: e, kind: stdout, filter: data.cent > 1}]}]"
	require.NoError(t, os.WriteFile(file, []byte(text), 0o600))
	code, _, stderr := cli(t, newFake(t, nil), `{"cents":5}`, "channel", "test", "-f", file, "--events", "-")
	require.Equal(t, exitFailed, code)
	require.Contains(t, stderr, "emitter e: its filter reads data.cent, which no event has")
}

func TestADryRunNamesARemovedEmitterAndListsTheFieldsOfANewOne(t *testing.T) {
	var out strings.Builder
	whole := []byte(`{"kind":"stdout","name":"e","start":"latest"}`)
	printChange(&out, apitype.Change{Path: "emitters[e]", From: whole})
	printChange(&out, apitype.Change{Path: "emitters[e]", To: whole})
	require.Equal(t, "  - emitters[e]\n  + emitters[e]\n    + kind: \"stdout\"\n    + start: \"latest\"\n", out.String())
}

func TestChannelTestShowsWhatATransformBuilds(t *testing.T) {
	file := filepath.Join(t.TempDir(), "channels.yaml")
	require.NoError(t, os.WriteFile(file, []byte(`channels:
  - name: shop
    semantics: at-least-once
    order: none
    emitters:
      - name: crm
        kind: webhook
        transform: data.without("/card", "/emial")
        webhook: {url: "https://crm.example", mode: plain, path: '["contacts", data.id]', fields: {/key: "${env:PENSTOCK_SECRET_CRM}"}}
`), 0o600))

	code, stdout, stderr := cli(t, nil, `{"id":"a b","card":1,"email":"x"} {"card":2}`, "channel", "test", "-f", file, "--events", "-")
	require.Equal(t, exitFailed, code)
	require.Contains(t, stdout, "For event 1, crm sends:\n  path: /contacts/a%20b\n  {\"email\":\"x\",\"id\":\"a b\"}\n  and the value of webhook.fields at /key\n")
	require.Regexp(t, `poison +the transform fails: webhook.path: 1:18: the field id is missing`, stdout)
	require.Contains(t, stderr, `without removes "/emial" from no event`)
	require.NotContains(t, stderr, "/card")
}

func TestChannelTestShowsAFormAsItIsSent(t *testing.T) {
	file := filepath.Join(t.TempDir(), "shop.yaml")
	require.NoError(t, os.WriteFile(file, []byte(`channels:
  - name: shop
    semantics: at-least-once
    order: none
    emitters:
      - name: sms
        kind: webhook
        transform: data.form
        webhook: {url: "https://sms.example", mode: plain, content_type: application/x-www-form-urlencoded}
`), 0o600))

	code, stdout, _ := cli(t, nil, `{"form":{"To":"+1"}} {"form":2}`, "channel", "test", "-f", file, "--events", "-")
	require.Equal(t, exitFailed, code)
	require.Contains(t, stdout, "For event 1, sms sends:\n  To=%2B1\n")
	require.Regexp(t, `poison +the transform fails: .*got number, want a map`, stdout)
}
