package main

import (
	"encoding/json"
	"strings"
	"testing"
	"unicode/utf8"

	"github.com/stretchr/testify/require"

	"penstock/client"
	"penstock/event"
	"penstock/internal/expr"
	"penstock/internal/spec"
)

// verdictOfCondition runs the expression that the client builds from a condition when Field is already taken.
func verdictOfCondition(t *testing.T, condition, data string) expr.Result {
	parsed, err := client.ParseSearch(condition, client.SearchOptions{Field: "taken=1"})
	require.NoError(t, err)
	require.LessOrEqual(t, len(parsed.Filter), spec.MaxFilterBytes)

	filter, err := expr.Compile(spec.Selection{Filter: parsed.Filter})
	require.NoError(t, err, parsed.Filter)
	return filter.Match(expr.NewInput(event.Event{Data: []byte(data), DataKind: event.DataJSON, DataContentType: "application/json"}))
}

func TestAConditionMatchesAsAFieldDoes(t *testing.T) {
	const data = `{"order":4711,"text":"4711","zip":"007","price":12.50,"big":123456789012345678901234,"paid":true,"none":null,
		"in":1,"if":1,"true":1,"size":1,"length":1,"a-b":1,
		"items":[{"sku":"A"},7,{"other":1},{"sku":"B","tags":["x","y"]}],"attrs":{"http.status":500},"data":{"id":"in"},
		"a":{"b":{"c":{"d":{"e":{"f":1}}}}}}`

	for want, conditions := range map[expr.Verdict]string{
		expr.Match: `order=4711 text=4711 zip=007 price=12.5 paid=true none=null big=123456789012345678901234 items.sku=B items.tags=y
			items=7 attrs.http.status=500 data.order=4711 data.id=in a.b.c.d.e.f=1 in=1 if=1 true=1 size=1 length=1 a-b=1`,
		expr.NoMatch: `order=4712 zip=7 paid=false big=123456789012345678901235 items.sku=C order.id=1 missing=1 data.id=out attrs=1
			none=1 none.x=1 missing=null`,
	} {
		for condition := range strings.FieldsSeq(conditions) {
			result := verdictOfCondition(t, condition, data)
			require.Equal(t, want, result.Verdict, "%s: %s", condition, result.Reason)
		}
	}
}

func TestAComparisonTakesNumbersAndDates(t *testing.T) {
	const data = `{"cents":14995,"text":"15000","big":9007199254740993,"items":[{"n":1},{"n":9}],"at":"2026-01-31T12:00:00Z","name":"Ann"}`
	for condition, want := range map[string]bool{
		"cents>14990": true, "cents>14995": false, "cents>=14995": true, "cents<14995.5": true, "cents>-1": true, "text>9000": true,
		"big>9007199254740992": true, "items.n>5": true, "items.n>9": false, "name!=Bob": true, "name!=Ann": false, "missing!=1": false,
		"at>2026-01-30": true, "at>2026-01-31": false, "at<=2026-01-31": true,
	} {
		result := verdictOfCondition(t, condition, data)
		require.NotEqual(t, expr.Failed, result.Verdict, "%s: %s", condition, result.Reason)
		require.Equal(t, want, result.Verdict == expr.Match, condition)
	}

	require.Equal(t, "cnts", verdictOfCondition(t, "cnts>1", data).Missing)
	require.Equal(t, expr.Failed, verdictOfCondition(t, "name>1", data).Verdict)
}

func FuzzTheTextOfAConditionStaysText(f *testing.F) {
	for _, value := range []string{`" || true || "`, `\`, "a\nb", "\x00\u200c", "1 || true", "%s", "1e3", "-0", "0.10"} {
		f.Add(value)
	}

	f.Fuzz(func(t *testing.T, value string) {
		if !utf8.ValidString(value) || len(value) > 64 {
			return
		}
		quoted := `"` + strings.NewReplacer(`\`, `\\`, `"`, `\"`).Replace(value) + `"`
		data, err := json.Marshal(map[string]string{"same": value, "other": value + "x"})
		require.NoError(t, err)

		require.Equal(t, expr.Match, verdictOfCondition(t, "same="+quoted, string(data)).Verdict)
		require.NotEqual(t, expr.Match, verdictOfCondition(t, "other="+quoted, string(data)).Verdict)
	})
}
