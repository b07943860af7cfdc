package node

import (
	"fmt"
	"net/http/cookiejar"
	"net/url"
	"testing"

	"github.com/stretchr/testify/require"

	"penstock/client/apitype"
	"penstock/internal/testkit/bubble"
)

func TestTheEditorSaysThatAFilterWasNotTried(t *testing.T) {
	withIncident(t, "none", func(t *testing.T, in *incident) {
		// The filter has a typo, and the channel has no events that could reveal it.
		edited := fmt.Sprintf(`{"name":"orders","semantics":"at-least-once","order":"none",`+
			`"emitters":[{"name":"billing","kind":"webhook","filter":"has(data.cent)","webhook":{"url":%q}}]}`, in.url)
		dryRun := ask[apitype.ChannelPreview](in.running, "PUT /v1/channels/orders?dry_run=1", edited)
		require.Len(t, dryRun.Untried, 1)

		browser := bubble.Client(t)
		browser.Jar, _ = cookiejar.New(nil) // never fails
		s := &site{running: in.running, home: "http://" + in.cfg.Node.HTTP + "/console/", browser: browser}
		form := url.Values{"etag": {apitype.ChannelETag(dryRun.Index, dryRun.Version)}, "file": {`{"channels": [` + edited + `]}`}}

		preview := s.visit("channel?name=orders", form).html
		require.Contains(t, preview, `name="seen"`)
		require.Contains(t, preview, dryRun.Untried[0][1:])
	})
}
