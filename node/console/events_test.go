package console

import (
	"io"
	"net/http"
	"testing"

	"github.com/stretchr/testify/require"
)

func TestASearchSaysThatNoEventHasItsFieldOnlyIfNoPageHadIt(t *testing.T) {
	c := withAPI("ours", emptyResponse)
	others := c.cfg.API
	c.cfg.API = http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		switch r.URL.Path {
		case "/v1/whoami":
			_, _ = io.WriteString(w, `{"name": "ada", "roles": [{"role": "viewer"}, {"role": "consumer"}]}`)
		case "/v1/channels":
			_, _ = io.WriteString(w, `{"channels":[{"name":"a"}]}`)
		case "/v1/channels/a/search":
			if r.URL.Query().Get("field") == "old=x" && !r.URL.Query().Has("before") {
				_, _ = io.WriteString(w, `{"next":"5.0","examined":1,"field":{"compared":1,"present":true}}`)
				return
			}
			_, _ = io.WriteString(w, `{"examined":2,"field":{"compared":2,"similar":["customer.email"]}}`)
		default:
			others.ServeHTTP(w, r)
		}
	})

	for address, missing := range map[string]bool{
		"events?channel=a&q=email%3Dx":                       true,
		"events?channel=a&q=email%3Dx&before=5.0&no_field=1": true,
		"events?channel=a&q=email%3Dx&before=5.0":            false,
		"events?channel=a&q=old%3Dx":                         false,
		"find?q=email%3Dx&all=1":                             true,
		"find?q=email%3Dx&all=1&until=1h":                    false,
		"find?q=old%3Dx&all=1":                               false,
	} {
		response := ask(c, "GET", address, "", logIn(c))
		require.Equal(t, http.StatusOK, response.StatusCode, address)
		page, err := io.ReadAll(response.Body)
		require.NoError(t, err)

		if !missing {
			require.NotContains(t, string(page), "No event has the field", address)
			continue
		}
		require.Contains(t, string(page), "No event has the field <code>email</code>", address)
		require.Contains(t, string(page), "q=customer.email%3Dx", address)
	}
}
