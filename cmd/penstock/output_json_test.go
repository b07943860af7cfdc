package main

import (
	"bytes"
	"encoding/json"
	"fmt"
	"reflect"
	"strings"
	"testing"

	"penstock/client/apitype"

	"github.com/stretchr/testify/require"
)

// Scripts depend on --output json, so it must not follow a change of the API's types. Each command gets an answer
// with all fields, and one with none.
func TestJSONOutputKeepsItsBytes(t *testing.T) {
	const (
		channel = `{"name":"c","index":1,"version":2,"accepted":3,"dedup":{"keys":1,"bytes":2,"window":"10m","shortened":true,"full":0.5},
			"spec":{"name":"c"},"repeat_windows":{"e":"1h"},"outage":{"on_unresolved":"refuse","log":{"bytes":1,"limit_bytes":2,"covers_seconds":3},"backlogs":{}}}`
		applied = `{"changed":true,"index":1,"name":"c","semantics":"s","spec":{"name":"c"},"version":2,"warnings":["w"]}`
		preview = `{"changed":true,"changes":[{"path":"p","from":1,"to":"a&b"}],"dry_run":true,"index":1,"name":"c","refused":"r",
			"semantics":"s","version":2,"warnings":["w"]}`
		explained = `{"events":[{"id":"a","source":"s","channel":"c","position":"1.2","accepted_at":"t","webhook_id":"w","readable":true,"deliveries":[
			{"emitter":"e","state":"s","compaction_id":"b","attempts":1,"last_attempt":"t","last_class":"c","last_status":2,"last_reason":"r","next":"n",
			"next_attempt":"t","owner":"o","epoch":3,"dead_letter_id":"d","last_response":"l","waits_for":{"event_id":"x","position":"1.1","attempts":1}}]}],"incomplete":true}`
		letter = `{"id":"d","channel":"c","emitter":"e","position":"1.2","state":"s","class":"c","status":1,"attempts":2,"reason":"r","dead_lettered_at":"t",
			"owner":"o","epoch":3,"compaction_id":"b","redeliveries":4,"max_retries":5,"in_replay":true,"events":6,"event_id":"i","event_source":"s"}`
		meta    = `"version":"v","zone":"z","feature_min":1,"feature_max":2`
		cluster = `{"feature_level":2,"waiting_for":"w","hashes":[],"members":[{"id":"n1",` + meta + `}],"known":[{"id":"n2",` + meta + `}]}`
		record  = `{"seq":1,"id":"i","at":"t","actor":"a","action":"x","reason":"r","request_id":"q","ids":["c"],"open":true,"result":"s","detail":"d","closed_at":"t"}`
		file    = "channels:\n  - {name: c, semantics: at-least-once, order: none}\n"
	)
	var got bytes.Buffer
	for _, c := range []struct {
		command, route string
		answers        []string
	}{
		{"channel show c", "GET /v1/channels/c", []string{channel, `{"repeat_windows":{}}`}},
		{"channel list", "GET /v1/channels", []string{`{"channels":[` + channel + `,{}]}`, `{"channels":[]}`, `{}`}},
		{"channel apply -f -", "PUT /v1/channels/c", []string{applied, `{}`}},
		{"channel apply -f - --dry-run", "PUT /v1/channels/c", []string{preview, `{"changes":null,"dry_run":true}`}},
		{"connector check c", "POST /v1/channels/c/check", []string{`{"channel":"c","findings":[{"path":"p","subject":"s","ok":true,"detail":"d"},{}],"node":"n"}`, `{"findings":[]}`}},
		{"explain a", "GET /v1/events/a", []string{explained, `{"events":[{"deliveries":[{}]},{"deliveries":[]}]}`}},
		{"dlq list", "GET /v1/dlq", []string{`{"dead_letters":[` + letter + `,{}]}`, `{"dead_letters":[]}`}},
		{"cluster status", "GET /v1/cluster", []string{cluster, `{"members":[],"known":[]}`}},
		{"cluster members", "GET /v1/cluster", []string{cluster, `{"members":[{}]}`}},
		{"cluster dedup-bound 1024KiB", "PUT /v1/cluster/dedup", []string{`{"bytes":1,"refusing_bytes":2,"bound_bytes":3}`}},
		{"audit", "GET /v1/audit", []string{`{"records":[` + record + `,{}]}`, `{"records":[]}`}},
		{"replay --channel c --emitter e --from-index 1 --dry-run", "POST /v1/jobs", []string{`{"dry_run":true,"total":1,"warnings":["w"]}`, `{}`}},
	} {
		for _, answer := range c.answers {
			_, stdout, stderr := cli(t, newFake(t, map[string]string{c.route: answer}), file, strings.Fields(c.command+" -o json")...)
			fmt.Fprintln(&got, c.command)
			require.NoError(t, json.Compact(&got, []byte(stdout)), "%s: %s", c.command, stderr)
			fmt.Fprintln(&got)
		}
	}
	golden(t, "output.json", got.String())
}

// The other output types embed or convert the API's type, so they get a new field or fail to compile.
func TestJSONOutputHasEveryFieldOfTheAnswer(t *testing.T) {
	for _, c := range []struct {
		answer, output any
		leftOut        string
	}{
		{answer: apitype.Channel{}, output: channelJSON{}},
		{answer: apitype.Applied{}, output: appliedJSON{}, leftOut: "Spec"},
		{answer: apitype.ChannelPreview{}, output: appliedJSON{}},
		{answer: apitype.ConnectorCheck{}, output: checkJSONOf(apitype.ConnectorCheck{})},
		{answer: apitype.Explained{}, output: explainedJSONOf(apitype.Explained{})},
	} {
		for _, field := range reflect.VisibleFields(reflect.TypeOf(c.answer)) {
			_, ok := reflect.TypeOf(c.output).FieldByName(field.Name)
			require.True(t, ok || field.Name == c.leftOut, "output_json.go lacks the field %s of %T", field.Name, c.answer)
		}
	}
}
