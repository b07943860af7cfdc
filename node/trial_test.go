package node

import (
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"penstock/client/apitype"
)

func TestADryRunSaysWhetherChangedExpressionsFailOrWereNotTried(t *testing.T) {
	withShop(t, "none", "", func(t *testing.T, s *shop) {
		preview := func(keys string) apitype.ChannelPreview {
			return ask[apitype.ChannelPreview](s.running, "PUT /v1/channels/orders?dry_run=1",
				`{"semantics":"at-least-once","order":"none","emitters":[{"name":"new","kind":"stdout",`+keys+`}]}`)
		}
		require.Len(t, preview(`"transform":"{'n': data.cent}"`).Untried, 1, "the channel has no events yet")

		s.sellFor(5 * time.Second)
		for keys, fails := range map[string]bool{
			`"transform":"{'n': data.cents}"`:                                      false,
			`"transform":"{'n': data.cent}"`:                                       true,
			`"deliver_at":"data.when"`:                                             true,
			`"filter":"data.cents < 0"`:                                            false,
			`"filter":"data.cent > 0"`:                                             true,
			`"filter":"data.cent > 0","accept_warnings":["no-match"]`:              false,
			`"filter":"data.cents.startsWith('a')","accept_warnings":["no-match"]`: true,
		} {
			got := preview(keys)
			require.Equal(t, fails, got.TrialFailed, keys)
			require.Empty(t, got.Untried, keys)
		}

		require.Len(t, preview(`"types":["other"],"transform":"{'n': data.cent}"`).Untried, 1, "the emitter selects no event")
	})
}
