package docs

import (
	"fmt"
	"io"
	"net/http"
	"net/http/httptest"
	"regexp"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"
)

func TestTheCheckOfStoredResponsesFindsEveryQuoteAsPrinted(t *testing.T) {
	t.Parallel()
	_, section, _ := strings.Cut(read(t, "docs/operate/personal-data.md"), "## Erase the data of one person")
	check := regexp.MustCompile("(?s)```bash\n(.*?)```").FindStringSubmatch(section)[1]

	// Each event's id selects its response.
	const address = "lovelace@example.com"
	responses := map[string]string{
		"plain":     "no account for " + address,
		"at-start":  address,
		"cut":       address + strings.Repeat("ж", 600),
		"latin-1":   "caf\xe9 " + address,
		"escaped":   `{"name":"Ad\u00e1","email":"lovelace\u0040example.com"}`,
		"binary":    "\x00\xff" + address,
		"unrelated": "no account for bob@example.com \xff",
	}
	destination := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		w.WriteHeader(http.StatusUnprocessableEntity)
		_, _ = io.WriteString(w, responses[r.Header.Get("ce-id")])
	}))
	defer destination.Close()

	var events strings.Builder
	for id := range responses {
		fmt.Fprintf(&events, `{"specversion":"1.0","id":%q,"source":"/shop","type":"t"}`+"\n", id)
	}

	out := runInTrialDirectory(t,
		`mkdir /tmp/penstock-try; cd /tmp/penstock-try; export PENSTOCK_ADDR=127.0.0.1:7070`,
		`penstock dev --nodes 1 --port-base 7070 --data data > dev.log 2>&1 &`,
		`until penstock health --ready; do sleep 0.2; done`,
		`echo 'channels: [{name: shop, semantics: at-least-once, order: none,
			emitters: [{name: crm, kind: webhook, webhook: {url: "`+destination.URL+`"}}]}]' | penstock channel apply -f -`,
		`printf '%s' '`+events.String()+`' | penstock send shop`,
		fmt.Sprintf(`until [ "$(penstock dlq export | wc -l)" -eq %d ]; do sleep 0.2; done`, len(responses)),
		"{ "+check+"} > found",
		`penstock dlq export | grep -F -f found | jq -r '"found " + .event.id'`,
		`kill $(jobs -p); wait`)

	for id := range responses {
		require.Equal(t, id != "unrelated", strings.Contains(out, "found "+id+"\n"), "%s in:\n%s", id, out)
	}
}
