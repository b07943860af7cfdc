package node_test

import (
	"encoding/json"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"

	"penstock/internal/spec"
	"penstock/node/access/tokenfile"
	"penstock/node/config"
)

// The beginnings of a valid file of each kind, to which a test appends its own lines.
const (
	channelHead = "channels:\n- name: c\n  semantics: at-least-once\n  order: none\n"
	configHead  = "wal: {storage: disk}\nnode:\n  id: n1\n"
	tokenHead   = "tokens:\n- name: a\n  allow: [viewer]\n"

	accessKey = "  access_key: {id: AAAAAAAA, secret: '${env:A}'}\n"
)

// readers has each kind of file, and returns what a file of that kind means.
var readers = map[string]func(t *testing.T, file string) (any, error){
	"channels": func(_ *testing.T, file string) (any, error) {
		return spec.ParseYAML([]byte(file))
	},
	"configuration": func(t *testing.T, file string) (any, error) {
		path := filepath.Join(t.TempDir(), "node.yaml")
		require.NoError(t, os.WriteFile(path, []byte(file), 0o600))
		return config.LoadOffline(path, nil, nil)
	},
	"tokens": func(_ *testing.T, file string) (any, error) {
		f, err := tokenfile.Parse("tokens.yaml", []byte(file))
		if err != nil {
			return nil, err
		}
		return f.Entries, nil
	},
}

// example is a file that either means the same as a simpler one, or is rejected with an error that matches a pattern.
type example struct{ file, same, rejected string }

// pitfalls has the ways in which a YAML library can misread a file, with an example for each reader.
var pitfalls = map[string]map[string]example{
	"a tag is rejected": {
		"channels":      {file: channelHead + "  types: &t !!int b\n", rejected: `5:10: .*tag`},
		"configuration": {file: configHead + "  data_dir: !vault /d\n", rejected: `4:13: .*tag`},
		"tokens":        {file: tokenHead + accessKey + "  deny: !admin\n", rejected: `5:9: .*tag`},
	},

	"an empty document hides nothing": {
		"channels":      {file: channelHead + "---\n# off\n---\n" + channelHead, rejected: `8:1: .*more than one YAML document`},
		"configuration": {file: configHead + "  data_dir: /d\n---\n# off\n---\nauth: {}\n", rejected: `8:1: .*more than one YAML document`},
		"tokens":        {file: tokenHead + accessKey + "---\n# off\n---\noidc: []\n", rejected: `8:1: .*more than one YAML document`},
	},

	"a merge takes the nearest earlier anchor": {
		"channels": {
			file: channelHead + "  emitters:\n  - {name: a, kind: stdout, retry: &r {ttl: 1h}}\n" +
				"  - {name: b, kind: stdout, retry: {<<: *r}}\n  - {name: c, kind: stdout, retry: &r {ttl: 2h}}\n",
			same: channelHead + "  emitters:\n  - {name: a, kind: stdout, retry: {ttl: 1h}}\n" +
				"  - {name: b, kind: stdout, retry: {ttl: 1h}}\n  - {name: c, kind: stdout, retry: {ttl: 2h}}\n",
		},
		"configuration": {
			file: configHead + "  <<: [&x {data_dir: /d}, *x]\nlog: &x {level: debug}\n",
			same: configHead + "  data_dir: /d\nlog: {level: debug}\n",
		},
		"tokens": {
			file: tokenHead + accessKey + "  quota: &q {events: 1}\n" + entry("b", "{<<: *q}") + entry("c", "&q {events: 2}"),
			same: tokenHead + accessKey + "  quota: {events: 1}\n" + entry("b", "{events: 1}") + entry("c", "{events: 2}"),
		},
	},

	"a map's own keys win over merged ones": {
		"channels": {
			file: channelHead + "  dedup: {window: 1h, <<: [{window: 2h, max_keys: 5}, {max_keys: 6}]}\n",
			same: channelHead + "  dedup: {window: 1h, max_keys: 5}\n",
		},
		"configuration": {
			file: configHead + "  <<: [{id: n2, data_dir: /d}, {data_dir: /e}]\n",
			same: configHead + "  data_dir: /d\n",
		},
		"tokens": {
			file: tokenHead + accessKey + "  <<: [{allow: [admin], deny: [operator]}, {deny: []}]\n",
			same: tokenHead + accessKey + "  deny: [operator]\n",
		},
	},

	"a text keeps its line breaks": {
		"channels": {
			file: channelHead + "  schema:\n    const: 'a\n\n      b'\n",
			same: channelHead + `  schema: {const: "a\nb"}`,
		},
		"configuration": {
			file: configHead + "  data_dir: '/a\n\n    b'\n",
			same: configHead + `  data_dir: "/a\nb"`,
		},
		"tokens": {
			file: "tokens:\n- name: a\n" + accessKey + "  allow:\n  - 'consumer:a\n\n    b'\n",
			same: "tokens:\n- name: a\n" + accessKey + `  allow: ["consumer:a\nb"]`,
		},
	},

	"CRLF adds no line breaks": {
		"channels": {
			file: crlf(channelHead + "  types:\n  - 'a\n    b'\n"),
			same: channelHead + "  types: [a b]\n",
		},
		"configuration": {
			file: crlf(configHead + "  data_dir: '/a\n    b'\n"),
			same: configHead + "  data_dir: /a b\n",
		},
		"tokens": {
			file: crlf(tokenHead + "  access_key:\n    id: AAAAAAAA\n    secret: '${file:/a\n      b}'\n"),
			same: tokenHead + "  access_key: {id: AAAAAAAA, secret: '${file:/a b}'}\n",
		},
	},

	"a text that looks like a number keeps its spelling": {
		"channels":      {file: channelHead + "  types: [007, 1.10]\n", same: channelHead + "  types: ['007', '1.10']\n"},
		"configuration": {file: configHead + "  data_dir: 007\n", same: configHead + "  data_dir: '007'\n"},
		"tokens": {
			file: tokenHead + "  access_key: {id: 012345670123, secret: '${env:A}'}\n",
			same: tokenHead + "  access_key: {id: '012345670123', secret: '${env:A}'}\n",
		},
	},
	"a fraction does not become a whole number": {
		"channels":      {file: channelHead + "  emitters: [{name: a, kind: stdout, retry: {max_attempts: 0.5}}]\n", rejected: `5:60: want a whole number`},
		"configuration": {file: configHead + "  data_dir: /d\nlimits: {connections: 0.5}\n", rejected: `5:23: .*want a whole number`},
		"tokens":        {file: tokenHead + accessKey + "  quota: {events: 0.5}\n", rejected: `5:19: want a whole number`},
	},

	"a tab inside a value stays": {
		"channels":      {file: channelHead + "  types:\n  - a\tb\n", same: channelHead + `  types: ["a\tb"]`},
		"configuration": {file: configHead + "  data_dir: /a\tb\n", same: configHead + `  data_dir: "/a\tb"`},
		"tokens":        {file: tokenHead + accessKey + "  deny:\n  - ad\tmin\n", rejected: `"ad\\tmin": no such role`},
	},
}

func entry(name, quota string) string {
	return "- {name: " + name + ", allow: [viewer], hash: 'sha256:" + strings.Repeat(name, 64) + "', quota: " + quota + "}\n"
}

func crlf(text string) string { return strings.ReplaceAll(text, "\n", "\r\n") }

func TestEveryKindOfFileMeansWhatYAMLSays(t *testing.T) {
	for promise, examples := range pitfalls {
		for kind, read := range readers {
			t.Run(promise+"/"+kind, func(t *testing.T) {
				example, ok := examples[kind]
				require.True(t, ok, "every reader needs an example")

				got, err := read(t, example.file)
				if example.rejected != "" {
					require.Error(t, err)
					require.Regexp(t, example.rejected, err.Error())
					return
				}
				require.NoError(t, err)

				want, err := read(t, example.same)
				require.NoError(t, err)
				require.JSONEq(t, asJSON(t, want), asJSON(t, got))
			})
		}
	}
}

func asJSON(t *testing.T, v any) string {
	text, err := json.Marshal(v)
	require.NoError(t, err)
	return string(text)
}

func TestNoKindOfFileHasItsSecretQuotedInAnError(t *testing.T) {
	heads := map[string]string{
		"channels":      channelHead + "  inbound:",
		"configuration": configHead + "auth:",
		"tokens":        tokenHead + "  access_key:",
	}
	brokenValues := []string{
		" {secret:hunter2}", " {secret hunter2}", " {secret: a,hunter2}", " {secrte: hunter2}", " {hunter2, hunter2}",
		" {secret: *hunter2}", " {secret: !hunter2}", " {secret: !hunter2!x y}", " {secret: !!int hunter2}", " {secret: @hunter2}",
		" {secret: 'hunter2}", ` {secret: "\hunter2"}`, " {secret: [hunter2]}", " {secret: {hunter2}}", " {<<: hunter2}",
		"\n    secret: a: hunter2", "\n    secret: a\n    hunter2\n", "\n    pst_hunter2_and_the_rest_of_a_token: x",
		"\n    secret: |hunter2", "\n    secret: hunter2\xff", "\n    secret:hunter2", "\n    secret=hunter2", " hunter2",
	}

	for kind, read := range readers {
		for _, value := range brokenValues {
			_, err := read(t, heads[kind]+value)
			require.Error(t, err, "%s: %s", kind, value)
			require.Regexp(t, `\d+:\d+: `, err.Error(), "%s: %s", kind, value)
			require.NotContains(t, err.Error(), "unter2", "%s: %s", kind, value)
		}
	}

	_, err := readers["tokens"](t, "tokens:\n- name: a\n    hunter2\n")
	require.ErrorContains(t, err, "tokens[0]: name: ")
	require.NotContains(t, err.Error(), "hunter2")

	for _, file := range []string{"auth: hunter2\n", "auth.tokens: '${env:A}'\nauth: {tokens: hunter2}\n"} {
		_, err := readers["configuration"](t, file)
		require.ErrorContains(t, err, ": auth")
		require.NotContains(t, err.Error(), "hunter2")
	}
}
