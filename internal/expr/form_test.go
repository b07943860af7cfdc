package expr

import (
	"encoding/json"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"

	"penstock/internal/spec"
)

const formType = "application/x-www-form-urlencoded"

func sendingAs(contentType, transform string) *spec.Emitter {
	return &spec.Emitter{Name: "e", Transform: transform, Webhook: &spec.Webhook{ContentType: contentType}}
}

func TestAFormHasTheNamesThatTwilioAndStripeRead(t *testing.T) {
	brackets := strings.NewReplacer("[", "%5B", "]", "%5D")
	original := eventWithValue(t, json.RawMessage(`{"z":1.10,"a":12345678901234567890}`))
	for transform, want := range map[string]string{
		`{"To": "+1 5", "Body": "a&b=c;ä\n"}`:             "To=%2B1+5&Body=a%26b%3Dc%3B%C3%A4%0A",
		`{"MediaUrl": ["a", "b"]}`:                        "MediaUrl=a&MediaUrl=b",
		`{"expand[]": ["a", "b"]}`:                        "expand[]=a&expand[]=b",
		`{"items": [{"price": "p", "tax": ["t"]}, {}]}`:   "items[0][price]=p&items[0][tax][0]=t",
		`{"metadata": data.v}`:                            "metadata[a]=12345678901234567890&metadata[z]=1.10",
		`{"a": null, "b": [], "c": {}, "d": "", "e&": 1}`: "d=&e%26=1",
		`{"a": true, "b": timestamp(0), "c": b"\xff"}`:    "a=true&b=1970-01-01T00%3A00%3A00Z&c=%2Fw%3D%3D",
		`{}`: "",
	} {
		out, err := outputOf(sendingAs(formType, transform), original)
		require.NoError(t, err, transform)
		require.Equal(t, brackets.Replace(want), string(out.Event.Data), transform)
	}
}

func TestTheContentTypeDecidesWhetherAStringHasQuotes(t *testing.T) {
	for contentType, want := range map[string]string{
		"Application/JSON; charset=utf-8": `"a\"b"`,
		"application/merge-patch+json":    `"a\"b"`,
		"application/x-amz-json-1.1":      `"a\"b"`,
		"application/x-ndjson":            `a"b`,
		"text/plain":                      `a"b`,
	} {
		out, err := outputOf(sendingAs(contentType, "data.v"), eventWithValue(t, `a"b`))
		require.NoError(t, err, contentType)
		require.Equal(t, want, string(out.Event.Data), contentType)
	}
}

func TestAValueThatCannotBeEncodedFailsItsVerdict(t *testing.T) {
	longKey := strings.Repeat("hush", 100_000)
	for _, c := range []struct {
		contentType, transform string
		value                  any
		want                   string
	}{
		{formType, `data.v`, "hush", "got string, want a map"},
		{formType, `data.v`, map[string]any{"": "hush"}, "key of the form is empty"},
		{formType, `{"m": data.v}`, map[string]any{"hush][b": 1}, "square bracket"},
		{formType, `data`, strings.Repeat("/", MaxGrowth/2+100), "the form has more than"},
		{formType, `data.v`, map[string]any{longKey: make([]int, 100)}, "the form has more than"},
		{formType, `{"a": [data, data, data, data]}`, map[string]any{longKey: nil}, "the form has more than"},
		{"text/plain", `data.v`, map[string]any{"hush": 1}, "got map, want a string"},
		{"text/plain", `data.v + data.v`, strings.Repeat("x", MaxGrowth+100), "the result has more than"},
	} {
		transform := NewTransform(sendingAs(c.contentType, c.transform).Transformation())
		result := transform.Check(NewInput(eventWithValue(t, c.value)), Result{Verdict: Match})
		require.Equal(t, Failed, result.Verdict, c.transform)
		require.Contains(t, result.Reason, c.want)
		require.NotContains(t, result.Reason, "hush")
	}
}

func TestATransformThatCanNeverFitItsContentTypeIsRejected(t *testing.T) {
	for want, e := range map[string]*spec.Emitter{
		"want a map":    sendingAs(formType, `"a=b"`),
		"want a string": sendingAs("multipart/form-data", `{"a": 1}`),
	} {
		require.ErrorContains(t, Validate(&spec.Channel{Emitters: []spec.Emitter{*e}}), want)
	}
}

func TestATransformIsReplacedWhenItsContentTypeChanges(t *testing.T) {
	transform := NewTransform(sendingAs("", "data").Transformation())
	require.False(t, transform.Is(sendingAs(formType, "data").Transformation()))
}
