package node

import (
	"net/url"
	"regexp"
	"testing"

	"github.com/stretchr/testify/require"

	"penstock/client"
	"penstock/internal/testkit/bubble"
)

func TestTheEditorReportsWhatARemovalHasReallyDiscarded(t *testing.T) {
	bubble.Test(t, func(t *testing.T) {
		s, api := startTroubledSite(t)
		s.logIn("root")
		const withQueue = `{"semantics":"at-least-once","order":"none","emitters":[{"name":"e","kind":"queue","queue":{"name":"leaving"}}]}`
		_, err := api.PutChannel(t.Context(), "leaving", []byte(withQueue), client.PutOptions{})
		require.NoError(t, err)
		channel, err := api.Channel(t.Context(), "leaving")
		require.NoError(t, err)

		send := func() {
			_, err := api.Send(t.Context(), "leaving", []byte("{}"), "application/json", client.SendOptions{})
			require.NoError(t, err)
		}
		send()

		const editor = "channel?name=leaving"
		form := url.Values{"etag": {channel.ETag()}, "file": {"channels: [{name: leaving, semantics: at-least-once, order: none}]"}}

		// tick agrees to all that a page asks for, and returns the next page.
		tick := func(page string) string {
			for _, box := range regexp.MustCompile(`type="checkbox" name="([\w-]+)" value="(\w+)"`).FindAllStringSubmatch(page, -1) {
				form.Set(box[1], box[2])
			}
			return s.visit(editor, form).html
		}
		preview := tick(s.visit(editor, form).html)
		require.Contains(t, preview, "emitter e has 1 pending")
		require.Contains(t, preview, "arrive in the meantime")

		send()
		form.Set("seen", regexp.MustCompile(`name="seen" value="([\w-]+)"`).FindStringSubmatch(preview)[1])
		require.Contains(t, tick(preview), "Discarded 2 events")
	})
}
