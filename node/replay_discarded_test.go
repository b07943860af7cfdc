package node

import (
	"fmt"
	"testing"

	"github.com/stretchr/testify/require"
)

func TestARangeReplayWarnsIfItsEmitterHasDiscardedEvents(t *testing.T) {
	withMailer(t, 1, "none", "", func(t *testing.T, m *mailer) {
		warnings := func(kind, emitter, fields string) string {
			request := fmt.Sprintf(`{"kind":%q,"channel":"c","emitter":%q,%s}`, kind, emitter, fields)
			return fmt.Sprint(m.operate("jobs", request)["warnings"])
		}

		m.pause()
		m.post("p1", "p2")
		m.requirePurge(params{}, 2, 0)

		require.NotContains(t, warnings("delivered", "q", `"since":"1h","dry_run":true`), "discarded")
		require.NotContains(t, warnings("dead_letters", "mail", `"dry_run":true`), "discarded")
		for _, fields := range []string{`"from_index":1,"new_ids":true,"dry_run":true`, `"since":"1h"`} {
			require.Contains(t, warnings("delivered", "mail", fields), "mail has discarded 2 events")
		}
	})
}
