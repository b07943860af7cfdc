package main

import (
	"encoding/json"
	"os"
	"regexp"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"

	"penstock/internal/spec"
)

// yamlBlock is a block of YAML in a document.
var yamlBlock = regexp.MustCompile("(?ms)^```yaml\n(.*?)^```$")

func TestEveryExampleOfAChannelIsAccepted(t *testing.T) {
	code, out, errs := cli(t, nil, "", "channel", "example")
	require.Zero(t, code, errs)
	providers, err := os.ReadFile("../../examples/channels/providers.yaml")
	require.NoError(t, err)
	texts := []string{out, uncomment(out), string(providers)}

	doc, err := os.ReadFile("../../docs/reference/channels.md")
	require.NoError(t, err)
	receiving, err := os.ReadFile("../../docs/guides/receiving.md")
	require.NoError(t, err)
	inbound, err := os.ReadFile("../../docs/guides/inbound.md")
	require.NoError(t, err)
	formats, err := os.ReadFile("../../docs/reference/events.md")
	require.NoError(t, err)
	blocks := yamlBlock.FindAllStringSubmatch(string(doc)+string(receiving)+string(inbound)+string(formats), -1)
	require.GreaterOrEqual(t, len(blocks), 2)
	for _, b := range blocks {
		texts = append(texts, b[1])
	}

	for _, text := range texts {
		channels, err := spec.ParseYAML([]byte(text))
		require.NoError(t, err, text)
		for _, c := range channels {
			require.NoError(t, c.Validate(), text)
		}
	}
}

// uncomment enables each key that is commented out. The values must equal the defaults.
func uncomment(example string) string {
	return regexp.MustCompile(`(?m)^( +)# ( *[a-z_]+:)`).ReplaceAllString(example, "$1$2")
}

// The example presents the value of each commented-out key as its default.
func TestTheExampleOfAChannelNamesTheDefaults(t *testing.T) {
	plain, err := spec.ParseYAML([]byte(channelExample))
	require.NoError(t, err)
	text := uncomment(channelExample)
	require.Contains(t, text, "    dedup:\n      window: 10m")
	text = regexp.MustCompile(`(?m)^.*# example: .*\n`).ReplaceAllString(text, "") // these have no default to show
	said, err := spec.ParseYAML([]byte(text))
	require.NoError(t, err)
	require.Equal(t, string(plain[0].Canonical()), string(said[0].Canonical()))
}

func TestEveryFieldOfAChannelIsExplained(t *testing.T) {
	b, err := os.ReadFile("../../docs/reference/channels.md")
	require.NoError(t, err)
	src, err := os.ReadFile("../../internal/spec/spec.go")
	require.NoError(t, err)
	fields := regexp.MustCompile(`yaml:"([a-z_]+)"`).FindAllStringSubmatch(string(src), -1)
	require.Greater(t, len(fields), 30)
	for _, f := range fields {
		require.True(t, regexp.MustCompile("`([a-z_]+\\.)*"+f[1]+"(\\.[a-z_]+)*`").Match(b), "docs/reference/channels.md says nothing of %s", f[1])
	}
}

func TestARejectionOfDroppingDeliveriesNamesDiscard(t *testing.T) {
	f := newFake(t, map[string]string{
		"GET /v1/channels/orders":           `{"spec":{}}`,
		"GET /v1/channels/orders/ledger":    ledgerOK,
		"PUT /v1/channels/orders?dry_run=1": "{}",
		"PUT /v1/channels/orders":           "409 has-deliveries",
		"DELETE /v1/channels/orders":        "409 has-deliveries",
	})
	for _, args := range []string{"channel delete orders --yes", "channel apply -f -"} {
		code, _, errs := cli(t, f, channelExample, strings.Fields(args)...)
		require.Equal(t, exitFailed, code)
		require.Contains(t, errs, "(--discard drops the events", args)
	}
}

func TestChannelShowLabelsTheIndexColumn(t *testing.T) {
	f := newFake(t, map[string]string{"GET /v1/channels/c": `{"name":"c","index":7,"version":2,"accepted":5,"spec":{"name":"c"}}`})
	code, out, errs := cli(t, f, "", "channel", "show", "c")
	require.Zero(t, code, errs)
	require.Regexp(t, `CHANNEL +INDEX +VERSION +ACCEPTED\nc +7 +2 +5\n`, out)
}

func TestChannelShowNamesTheAttributesWithoutEffect(t *testing.T) {
	f := newFake(t, map[string]string{"GET /v1/channels/c": `{"name":"c","spec":{"name":"c","emitters":[{"name":"queue","kind":"queue",
		"queue":{"name":"c","sqs":{"attributes":{"SqsManagedSseEnabled":"true","MaximumMessageSize":"2048"}}}}]}}`})
	code, out, errs := cli(t, f, "", "channel", "show", "c")
	require.Zero(t, code, errs)
	require.Regexp(t, `has no effect: +MessageRetentionPeriod: no message expires\nhas no effect: +SqsManagedSseEnabled: nothing is encrypted`, out)
	require.Equal(t, 2, strings.Count(out, "has no effect"))
}

func TestChannelShowPrintsYAMLThatApplyTakesUnchanged(t *testing.T) {
	const awkward = `channels: [{name: "1.10", semantics: at-least-once, order: none, types: ["null", "a: #b", "ü<'\"😀"],
  schema: {properties: {"1": {enum: [1.5, "2", null, "a\nb", {}], pattern: '^\d+$'}}}, emitters: [{name: o, kind: stdout}]}]`
	for _, text := range []string{uncomment(channelExample), awkward} {
		want, err := spec.ParseYAML([]byte(text))
		require.NoError(t, err)
		shown, err := json.Marshal(map[string]any{"spec": want[0].ForAdmins()})
		require.NoError(t, err)
		path := "/v1/channels/" + want[0].Name
		f := newFake(t, map[string]string{"GET " + path: string(shown), "PUT " + path: "{}"})

		code, out, errs := cli(t, f, "", "channel", "show", want[0].Name, "-o", "yaml")
		require.Zero(t, code, errs)
		require.Contains(t, out, "channels:\n  - name: ")
		code, _, errs = cli(t, f, out, "channel", "apply", "-f", "-")
		require.Zero(t, code, errs)
		require.Equal(t, "PUT "+path+" "+string(want[0].Canonical()), f.changes()[0])
	}
}

func TestChannelShowNeedsAMajorityOnlyForAFile(t *testing.T) {
	for flags, query := range map[string]string{"-o yaml": "?stale=0", "-o yaml --stale": "?stale=1", "-o json": "", "": ""} {
		f := newFake(t, map[string]string{"GET /v1/channels/c": `{"name":"c","spec":{"name":"c"}}`})

		code, _, errs := cli(t, f, "", strings.Fields("channel show c "+flags)...)
		require.Zero(t, code, errs)
		require.Equal(t, []string{"GET /v1/channels/c" + query}, f.requests, flags)
	}
}

func TestChannelShowSpeaksInUnitsWordsAndYAML(t *testing.T) {
	f := newFake(t, map[string]string{"GET /v1/channels/c": `{"name":"c","spec":{"name":"c"},"outage":{
		"backlogs":{"e":{"bytes":1572864,"limit_bytes":121748901068,"covers_seconds":800000}}}}`})
	_, out, _ := cli(t, f, "", "channel", "show", "c")
	require.Regexp(t, `(?s)backlog of e +1.5 MiB +113 GiB +9 days +new events get 429\n.*\nchannels:\n  - name: c\n$`, out)
}
