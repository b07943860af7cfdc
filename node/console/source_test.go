package console

import (
	"encoding/json"
	"html"
	"net/http"
	"regexp"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"penstock/client/apitype"
)

func TestSkipOnAnOldPageDoesNotAcceptALaterGap(t *testing.T) {
	source := apitype.Source{Name: "bank", State: "failing", GapSince: time.Unix(1000, 0)}
	skips := 0
	c := withAPI("ours", nil)
	c.cfg.API = http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		switch {
		case r.URL.Path == "/v1/whoami":
			_, _ = w.Write([]byte(`{"name": "ada", "roles": [{"role": "viewer"}, {"role": "operator"}]}`))
		case r.URL.Path == "/v1/cluster":
			_, _ = w.Write([]byte(`{"leader": "n1"}`))
		case strings.HasSuffix(r.URL.Path, "/sources"):
			_ = json.NewEncoder(w).Encode(apitype.SourceList{Sources: []apitype.Source{source}})
		case strings.HasSuffix(r.URL.Path, "/skip"):
			skips++
			fallthrough
		default:
			emptyResponse(w, r)
		}
	})
	skipAddress := func() string {
		_, page := pageOf(c, "GET", "source?channel=archive&name=bank", "")
		form := regexp.MustCompile(`action="([^"]*do=skip[^"]*)"`).FindStringSubmatch(page)
		require.NotNil(t, form)
		return html.UnescapeString(form[1])
	}

	// A colleague deals with the gap while the form is open, and the source stops at another one.
	old := skipAddress()
	source.GapSince = time.Unix(2000, 0)
	status, _ := pageOf(c, "POST", old, "reason=r")
	require.Zero(t, skips)
	require.Equal(t, http.StatusConflict, status)

	pageOf(c, "POST", skipAddress(), "reason=r")
	require.Equal(t, 1, skips)
}
