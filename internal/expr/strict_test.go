package expr

import (
	"testing"

	"github.com/stretchr/testify/require"

	"penstock/event"
	"penstock/internal/spec"
)

// requireVerdicts checks the verdict of a filter, and that a lenient input only turns its failures into misses.
func requireVerdicts(t *testing.T, text string, e event.Event, want Verdict) {
	t.Helper()
	f, err := Compile(spec.Selection{Filter: text})
	require.NoError(t, err)
	require.Equal(t, want, f.Match(NewInput(e)).Verdict, "%s for %s", text, e.Data)

	if want == Failed {
		want = NoMatch
	}
	require.Equal(t, want, f.Match(NewInput(e).Lenient(true)).Verdict, "lenient: %s for %s", text, e.Data)
}

func TestAFilterFailsIfItAsksAnythingButAnObjectForAField(t *testing.T) {
	e := order(`{"items":[{"sku":"a"},null],"name":"x","n":1,"none":null,"object":{}}`)
	for text, want := range map[string]Verdict{
		`data.items.length > 0`:                 Failed,
		`data.items["sku"] == "a"`:              Failed,
		`data.name.first == "x"`:                Failed,
		`data.name[0] == "x"`:                   Failed,
		`data.n.value == 1`:                     Failed,
		`data.items.exists(i, i.sku.id == "a")`: Failed,
		`data.absent == 1 || data.name.a == 1`:  Failed,

		`data.absent.a == 1`:                   NoMatch,
		`data.none.a == 1`:                     NoMatch,
		`data.object.a == 1`:                   NoMatch,
		`data.items[2].sku == "a"`:             NoMatch,
		`data.items.exists(i, i.sku == "b")`:   NoMatch,
		`has(data.name.a.b)`:                   NoMatch,
		`has(data.name.a) && data.name.a == 1`: NoMatch,
		`!has(data.items.length)`:              Match,
		`data.name.?a.orValue(1) == 1`:         Match,
		`data.?items.length.orValue(1) == 1`:   Match,
		`data.name.a == 1 || data.name == "x"`: Match,
	} {
		requireVerdicts(t, text, e, want)
	}
}

func TestAFilterFailsIfItReadsJSONThatIsLabelledAsText(t *testing.T) {
	for data, want := range map[string]Verdict{
		`{"n":1}`: Failed, " \n[1]": Failed, "\ufeff{}": Failed,
		``: NoMatch, `hello`: NoMatch, `[INFO] started`: NoMatch, `42`: NoMatch,
	} {
		for _, contentType := range []string{"text/plain;charset=UTF-8", "application/octet-stream", ""} {
			e := event.Event{Type: "t", DataContentType: contentType, DataKind: event.DataBinary, Data: []byte(data)}
			requireVerdicts(t, `data.n == 1`, e, want)
			requireVerdicts(t, `has(data.m) || data.n == 1`, e, want)
			requireVerdicts(t, `has(data.n) && data.n == 1`, e, NoMatch)
			requireVerdicts(t, `data.?n.m.orValue(0) == 1`, e, NoMatch)
			requireVerdicts(t, `data[?"n"].orValue(0) == 1`, e, NoMatch)
			requireVerdicts(t, `event.type == "t"`, e, Match)
		}
	}
}
