package e2e

import (
	"bytes"
	"encoding/json"
	"fmt"
	"math/big"
	"os"
	"os/exec"
	"testing"

	"github.com/stretchr/testify/require"

	"penstock/event"
	"penstock/internal/expr"
	"penstock/internal/testkit/systems"
)

// sameInJQ has transforms, each with a jq program for the same value. In jq, "need" fails for a missing or null field.
var sameInJQ = [][2]string{
	{`data`, `.`},
	{`{"login": data.sender.login, "id": data.sender.id}`, `{login: (.sender.login | need), id: (.sender.id | need)}`},
	{`{"text": data.sender.login + " did " + data.?action.orValue("something")}`, `{text: ((.sender.login | need) + " did " + (.action // "something"))}`},
	{`{?"action": data.?action, "org": data.?organization.login}`, `(if .action == null then {} else {action} end) + {org: .organization.login}`},
	{`[?data.?ref, ?data.?repository.description, ?data.?number]`, `[.ref, .repository.description, .number | values]`},
	{`data.without("/sender", "/repository/owner", "/organization/url")`, `del(.sender, .repository.owner, .organization.url)`},
	{`data.without("/commits/*/author/email", "/commits/*/committer")`, `del(.commits[]?.author.email, .commits[]?.committer)`},
	{`data.sender.merge({"login": "hidden", "seen": true})`, `(.sender | need) + {login: "hidden", seen: true}`},
	{`data.?commits.orValue([]).map(c, {"id": c.id.substring(0, 7), "line": c.message.split("\n")[0]})`,
		`[(.commits // [])[] | {id: .id[0:7], line: (.message | split("\n")[0])}]`},
	{`data.?issue.labels.orValue([]).map(l, l.name).join(", ")`, `[(.issue.labels // [])[].name] | join(", ")`},
	{`data.filter(key, key.startsWith("re"))`, `[keys[] | select(startswith("re"))]`},
	{`{"fields": size(data), "long": size(data.sender.login) > 8}`, `{fields: length, long: ((.sender.login | need | length) > 8)}`},
	{`[data.sender.login.upperAscii(), data.sender.login.lowerAscii()]`, `.sender.login | need | [ascii_upcase, ascii_downcase]`},
	{`data.sender.login.replace("o", "\"0\\")`, `.sender.login | need | gsub("o"; "\"0\\")`},
	{`data.sender.login.substring(1, 5)`, `(.sender.login | need)[1:5]`},
	{`{data.sender.login: [data.sender.id, null]}`, `{(.sender.login | need): [(.sender.id | need), null]}`},
	{`has(data.?repository.private) ? (data.repository.private ? "private" : "public") : null`,
		`.repository.private | if . == null then null elif . then "private" else "public" end`},
	{`{"stars": data.repository.stargazers_count * 3 + 1, "half": data.repository.size / 2}`,
		`{stars: ((.repository.stargazers_count | need) * 3 + 1), half: ((.repository.size | need) / 2)}`},
	{`"#" + string(data.repository.id)`, `"#" + (.repository.id | need | tostring)`},
	{`{"event": event.type, "body": json([data.?action, data.?repository.size])}`, `{event: "push", body: ([.action, .repository.size] | tojson)}`},
}

// hostilePayloads have the shape of a GitHub webhook, with texts and numbers that break templates and floats.
func hostilePayloads() (all []string) {
	texts := []string{
		`"o\"o\\o/"`, `"line\nbreak\r\t\b\f"`, `"\u0000\u001f\u007f"`, `"</script>&<!channel>"`, `"\u2028\u2029\ufeff"`, `"😀 e\u0301 İß"`,
		`"\ud83d\ude00"`, `"${env:HOME} {{.x}} %s"`, `"\",\"admin\":true,\"x\":\""`, `" "`,
	}
	numbers := []string{
		"12345678901234567890", "-9223372036854775809", "9007199254740993", "1.10", "0.1234567890123456789012345", "1e400", "1E-400", "-0.0", "100000000000000000000000000", "0",
	}
	for i, text := range texts {
		all = append(all, fmt.Sprintf(`{"sender":{"login":%[1]s,"id":%[2]s},"ref":%[1]s,"number":%[2]s,%[1]s:[%[2]s],"repository":{"id":7,"size":3,`+
			`"stargazers_count":1,"description":%[1]s},"commits":[{"id":%[1]s,"message":%[1]s,"author":{"email":%[1]s}}],"issue":{"labels":[{"name":%[1]s}]}}`, text, numbers[i]))
	}
	return all
}

// exactly decodes JSON so that two numbers are equal only if their values are.
func exactly(t *testing.T, text []byte) any {
	var v any
	d := json.NewDecoder(bytes.NewReader(text))
	d.UseNumber()
	require.NoError(t, d.Decode(&v), "%.200s", text)
	return withExactNumbers(v)
}

type exactNumber string

func withExactNumbers(v any) any {
	switch v := v.(type) {
	case json.Number:
		n, _ := new(big.Rat).SetString(string(v))
		return exactNumber(n.RatString())
	case []any:
		for i := range v {
			v[i] = withExactNumbers(v[i])
		}
	case map[string]any:
		for key := range v {
			v[key] = withExactNumbers(v[key])
		}
	}
	return v
}

func TestATransformComputesWhatJQDoes(t *testing.T) {
	systems.Only(t)
	t.Parallel()
	var documents [][]byte
	for _, file := range payloads(t) {
		text, err := os.ReadFile(file)
		require.NoError(t, err)
		documents = append(documents, text)
	}
	for _, text := range hostilePayloads() {
		documents = append(documents, []byte(text))
	}
	compared, failed := 0, 0
	for _, pair := range sameInJQ {
		transform, err := expr.CompileValue(pair[0], expr.AnyValue)
		require.NoError(t, err, pair[0])
		jq := exec.Command(toolPath(t, "jq", "bin/jq"), "--compact-output", `def need: if . == null then error else . end; try [(`+pair[1]+`)] catch "failed"`)
		jq.Stdin = bytes.NewReader(bytes.Join(documents, []byte("\n")))
		out, err := jq.Output()
		require.NoError(t, err, pair[1])
		results := bytes.Split(bytes.TrimSpace(out), []byte("\n"))
		require.Len(t, results, len(documents))

		before := compared
		for i, data := range documents {
			ours, err := transform.JSON(expr.NewInput(event.Event{Type: "push", Data: data, DataKind: event.DataJSON}), 1<<20)
			if string(results[i]) == `"failed"` {
				require.Error(t, err, "%s for %.200s", pair[0], data)
				failed++
				continue
			}
			require.NoError(t, err, "%s for %.200s", pair[0], data)
			require.Equal(t, exactly(t, results[i]), []any{exactly(t, ours)}, pair[0])
			compared++
		}
		require.Greater(t, compared, before, pair[0])
	}
	t.Logf("%d transforms of %d documents: %d equal values, and %d failures of both", len(sameInJQ), len(documents), compared, failed)
}
