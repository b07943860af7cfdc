package console

import (
	"encoding/json"
	"fmt"
	"html"
	"io"
	"net/http"
	"net/url"
	"regexp"
	"strings"
	"testing"
	"testing/synctest"

	"github.com/stretchr/testify/require"

	"penstock/client/apitype"
	"penstock/internal/spec"
)

// maxTestedPage is small enough that the pages of all slots together take a fraction of the smallest node.
const maxTestedPage = 2 << 20

// asAdmin returns a console whose API takes every caller for an admin, and passes other routes than whoami to more.
func asAdmin(more http.HandlerFunc) *Console {
	c := withAPI("ours", nil)
	c.cfg.API = http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		if r.URL.Path != "/v1/whoami" {
			more(w, r)
			return
		}
		_, _ = io.WriteString(w, `{"name": "ada", "roles": [{"role": "viewer"}, {"role": "admin"}]}`)
	})
	return c
}

// pageOf returns the status and the text of a response.
func pageOf(c *Console, method, page, form string) (int, string) {
	response := ask(c, method, page, form)
	text, _ := io.ReadAll(response.Body)
	return response.StatusCode, string(text)
}

// withSchema returns an API that has a channel with this schema.
func withSchema(t *testing.T, schema string) http.HandlerFunc {
	channel, err := spec.ParseJSON([]byte(`{"name": "orders", "semantics": "at-least-once", "order": "none", "schema": ` + schema + `}`))
	require.NoError(t, err)

	return func(w http.ResponseWriter, _ *http.Request) {
		_ = json.NewEncoder(w).Encode(apitype.Channel{Name: "orders", Spec: channel.Canonical()})
	}
}

func TestTheEditorRejectsALargeFormWithoutParsingIt(t *testing.T) {
	const limit = 256 << 10
	synctest.Test(t, func(t *testing.T) {
		c := asAdmin(emptyResponse)
		require.NoError(t, c.parsers.Acquire(t.Context(), "other"))

		for name, form := range map[string]string{
			"a file":       "file=" + strings.Repeat("[", limit+1),
			"a sample":     "sample=" + strings.Repeat("'", limit+1),
			"a reason":     "reason=" + strings.Repeat("'", limit+1),
			"all together": fmt.Sprintf("file=%[1]s&sample=%[1]s&reason=%[1]s", strings.Repeat("a", limit/3+1)),
			"a type":       "sample_type=" + strings.Repeat("'", limit+1),
		} {
			status, page := pageOf(c, "POST", "channel", form)
			require.Equal(t, http.StatusRequestEntityTooLarge, status, name)
			require.Contains(t, page, "256 KiB", name)
		}
	})
}

func TestTheEditorTakesAFileAtItsLimitHoweverTheBrowserEncodesIt(t *testing.T) {
	file := strings.Repeat("#######\r\n", 256<<10/8)

	status, page := pageOf(asAdmin(emptyResponse), "POST", "channel", url.Values{"file": {file}}.Encode())
	require.Equal(t, http.StatusOK, status)
	require.Contains(t, page, "no channels")
}

func TestEveryRunOfTheYAMLParserWaitsForItsSlot(t *testing.T) {
	form := url.Values{"file": {fmt.Sprintf(newChannelSpec, "orders")}}.Encode()

	synctest.Test(t, func(t *testing.T) {
		c := asAdmin(withSchema(t, "{}"))
		require.NoError(t, c.parsers.Acquire(t.Context(), "other"))

		status, _ := pageOf(c, "GET", "channel?name=orders&tab=spec", "")
		require.Equal(t, http.StatusTooManyRequests, status)
	})

	// The editor parses its text again to find the line of a mistake that only the API can see, and to describe the changes.
	for response, apiStatus := range map[string]int{
		`{"version": 1}`:    http.StatusOK,
		`{"changed": true}`: http.StatusOK,
		`{"type": "urn:penstock:problem:bad-spec", "status": 400, "detail": "order: wrong"}`: http.StatusBadRequest,
	} {
		synctest.Test(t, func(t *testing.T) {
			var c *Console
			c = asAdmin(func(w http.ResponseWriter, r *http.Request) {
				if r.Method != http.MethodPut {
					emptyResponse(w, r)
					return
				}
				_ = c.parsers.Acquire(t.Context(), "other")
				w.WriteHeader(apiStatus)
				_, _ = io.WriteString(w, response)
			})

			status, _ := pageOf(c, "POST", "channel", form)
			require.Equal(t, http.StatusTooManyRequests, status, response)
		})
	}
}

func TestTheSpecTabShowsASpecThatIndentationWouldInflateAsJSON(t *testing.T) {
	schema := strings.Repeat(`{"items":`, 90) + `{"examples":[` + strings.Repeat("0,", 15_000) + `"\ud83d\ude00"]}` + strings.Repeat("}", 90)

	status, page := pageOf(asAdmin(withSchema(t, schema)), "GET", "channel?name=orders&tab=spec", "")
	require.Equal(t, http.StatusOK, status)
	require.Less(t, len(page), maxTestedPage)

	file := regexp.MustCompile(`(?s)<textarea id="file"[^>]*>(.*)</textarea>`).FindStringSubmatch(page)[1]
	channels, err := spec.ParseYAML([]byte(html.UnescapeString(file)))
	require.NoError(t, err)
	require.JSONEq(t, schema, string(channels[0].Schema))
}

func TestEveryFormIsLimitedToOneMiB(t *testing.T) {
	c := asAdmin(emptyResponse)
	form := "reason=" + strings.Repeat("a", 1<<20)

	for pattern := range routes {
		if name, ok := strings.CutPrefix(pattern, "POST "); ok {
			status, _ := pageOf(c, "POST", name, form)
			require.Equal(t, http.StatusRequestEntityTooLarge, status, name)
		}
	}
}

func TestAPageDoesNotRepeatALongQueryInEveryRow(t *testing.T) {
	c := asAdmin(func(w http.ResponseWriter, _ *http.Request) {
		_, _ = io.WriteString(w, `{"records": [`+strings.Repeat(`{"actor": "bob"},`, 99)+`{"actor": "bob"}]}`)
	})

	status, page := pageOf(c, "GET", "audit?junk="+strings.Repeat("+", 16_000), "")
	require.Equal(t, http.StatusOK, status)
	require.Contains(t, page, "<bdi>bob</bdi>")
	require.Less(t, len(page), maxTestedPage)

	status, _ = pageOf(c, "GET", "audit?junk="+strings.Repeat("+", 16<<10), "")
	require.Equal(t, http.StatusRequestURITooLong, status)
}

func TestATestEventKeepsThePercentSignsInItsTypeAndKey(t *testing.T) {
	var sent http.Header
	c := asAdmin(func(w http.ResponseWriter, r *http.Request) {
		sent = r.Header
		emptyResponse(w, r)
	})

	ask(c, "POST", "send?channel=orders", url.Values{"type": {"a%2Fb"}, "key": {`"k"`}, "data": {"{}"}}.Encode())
	require.Equal(t, "a%252Fb", sent.Get("Penstock-Type"))
	require.Equal(t, "%22k%22", sent.Get("Penstock-Key"))
}
