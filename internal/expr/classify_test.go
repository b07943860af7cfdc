package expr

import (
	"bytes"
	"encoding/json"
	"errors"
	"net/http"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"

	"penstock/internal/spec"
)

// classify returns the name of the class, "usual" for null, or the error.
func classify(t *testing.T, expression string, response Response) string {
	t.Helper()
	c, err := CompileClassifier(expression)
	require.NoError(t, err)

	response.Redact = strings.NewReplacer("hunter22", "[secret]", "31415926", "[secret]").Replace
	class, decided, err := c.Classify(response)
	switch {
	case err != nil:
		require.False(t, decided)
		return err.Error()
	case !decided:
		return "usual"
	case class == 0:
		return "success"
	}
	return class.String()
}

func TestAClassifierReadsStatusHeadersAndBody(t *testing.T) {
	response := Response{
		Status: 403,
		Header: http.Header{"X-Ratelimit-Remaining": {"0"}, "Via": {"a", "b"}},
		Body:   []byte("\uFEFF" + `{"class": "poison", "errors": [{"code": 601}]}` + "\n"),
	}
	for expression, want := range map[string]string{
		`response.status == 403 ? "success" : null`:                                "success",
		`response.status in [404, 409] ? "success" : null`:                         "usual",
		`response.headers["x-ratelimit-remaining"] == "0" ? "rate-limited" : null`: "rate-limited",
		`response.headers[?"retry-after"].orValue("") == "" ? "transient" : null`:  "transient",
		`response.headers.via == "a, b" ? "permanent" : null`:                      "permanent",
		`response.body.errors.exists(e, e.code == 601) ? "auth" : null`:            "auth",
		`response.body.class`: "poison",
	} {
		require.Equal(t, want, classify(t, expression, response), expression)
	}
}

func TestAClassifierNeverTakesAnUnreadableBodyForOneWithoutErrors(t *testing.T) {
	responses := map[string]Response{
		"empty":      {},
		"HTML":       {Body: []byte("<html>Please log in</html>")},
		"cut":        {Body: []byte(`{"data": {}, "err`)},
		"two values": {Body: []byte(`{"data": {}} {"errors": [1]}`)},
		"unread":     {Body: []byte(`{"data": {}}`), BodyErr: errors.New("the body is too large")},
	}
	for _, expression := range []string{
		`has(response.body.errors) ? "permanent" : "success"`,
		`size(response.body.?errors.orValue([])) > 0 ? "permanent" : "success"`,
		`has(response.body.?errors.first) ? "permanent" : "success"`,
		`response.body == null ? "success" : null`,
		`response.body[?"class"]`,
	} {
		for name, response := range responses {
			require.Regexp(t, `^1:\d+: the body is (not JSON|too large)$`, classify(t, expression, response), "%s, %s", name, expression)
		}
	}
}

func TestAClassifiersErrorsQuoteNothingOfTheResponse(t *testing.T) {
	response := Response{Body: []byte(`{"error": "private", "list": ["private"]}`)}
	for _, expression := range []string{
		`response.body.error`,
		`response.body.list`,
		`response.body.ok ? "success" : null`,
		`int(response.body.error) > 0 ? "success" : null`,
		`response.body[response.body.error]`,
	} {
		require.Regexp(t, `^1:\d+: `, classify(t, expression, response), expression)
		require.NotContains(t, classify(t, expression, response), "private")
	}
}

func TestAClassifierCannotSeeASecretThatTheResponseQuotes(t *testing.T) {
	response := Response{
		Header: http.Header{"Echo": {"Bearer hunter22"}},
		Body:   []byte(`{"sent": [{"key": "hunter\u00322"}], "pin": 31415926}`),
	}
	for _, probe := range []string{
		`response.headers.echo.contains("hunt")`,
		`response.body.sent[0].key.startsWith("h")`,
		`string(response.body.pin).startsWith("314")`,
	} {
		require.Equal(t, "usual", classify(t, probe+` ? "success" : null`, response), probe)
	}
}

func TestAClassifierFailsIfASecretHidesAKey(t *testing.T) {
	response := Response{Body: []byte(`{"items": [{"hunter22": "failed"}]}`)}
	const expression = `has(response.body.items[0].hunter22) ? "permanent" : "success"`
	require.Contains(t, classify(t, expression, response), "a key of the body contains one of the emitter's secrets")
}

func TestMistakesInAClassifierAreFoundBeforeItIsApplied(t *testing.T) {
	for expression, want := range map[string]string{
		`response.body.ok ? "sucess" : null`:       `1:20: this is not a class; want null or one of auth, permanent, poison, rate-limited, success, transient`,
		`response.body.ok ? null : "lease"`:        "this is not a class",
		`response.body.ok ? true : null`:           "this is not a class",
		`response.status == 200`:                   `want a class, such as "success"`,
		`response.status == "200" ? null : "auth"`: "cannot take",
		`response.code`:                            "unknown name response.code; this expression reads response.status",
		`data.class`:                               "unknown name data.class",
		`event.type`:                               "unknown name event.type",
	} {
		channel := spec.Channel{Emitters: []spec.Emitter{{Name: "e", Webhook: &spec.Webhook{Classify: expression}}}}
		err := Validate(&channel)
		require.ErrorContains(t, err, "emitters[e].webhook.classify: ", expression)
		require.ErrorContains(t, err, want, expression)
	}

	_, err := Compile(spec.Selection{Filter: `response.status == 200`})
	require.ErrorContains(t, err, "unknown name response.status")
}

func FuzzClassifyAcceptsOnlyWhatIsJSON(f *testing.F) {
	f.Add([]byte(`{"errors": []}`))
	f.Add([]byte(`{} ]`))
	c, err := CompileClassifier(`has(response.body.errors) ? "permanent" : "success"`)
	require.NoError(f, err)

	f.Fuzz(func(t *testing.T, body []byte) {
		_, decided, err := c.Classify(Response{Body: body, Redact: strings.Clone})
		require.Equal(t, json.Valid(bytes.TrimPrefix(body, []byte("\uFEFF"))), decided, "%v", err)
	})
}
