package console

import (
	"io"
	"net/http"
	"testing"

	"github.com/stretchr/testify/require"
)

func TestRemovalWarnsOfDeliveredFilesBeforeItSaysToEraseTheDisk(t *testing.T) {
	c := withAPI("ours", nil)
	c.cfg.API = http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		switch r.URL.Path {
		case "/v1/whoami":
			_, _ = io.WriteString(w, `{"name": "ada", "roles": [{"role": "viewer"}, {"role": "admin"}]}`)
		case "/v1/cluster":
			_, _ = io.WriteString(w, `{"leader": "n1", "members": [{"id": "n1", "suffrage": "voter", "reachable": true}, {"id": "n2", "suffrage": "nonvoter"}]}`)
		default:
			emptyResponse(w, r)
		}
	})
	session := logIn(c)

	notice := ask(c, "POST", "cluster?do=remove&id=n2", "reason=r", session).Cookies()[0]
	after, err := io.ReadAll(ask(c, "GET", "jobs", "", session, notice).Body)
	require.NoError(t, err)
	require.Regexp(t, `n2 was removed(?s:.*)only copy.*Erase its disk`, string(after))

	// The form warns too, because a node that has removed itself may exit before it shows the notice.
	_, before := pageOf(c, "GET", "cluster", "")
	require.Contains(t, before, "only copy")
}
