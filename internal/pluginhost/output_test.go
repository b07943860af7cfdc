package pluginhost

import (
	"errors"
	"log/slog"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"penstock/internal/untrusted"
)

// P14: the error becomes the response to whichever batch is being sent, and an old line may quote an event that is erased by then.
func TestTheExitOfAPluginQuotesOnlyRecentOutput(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		o := newOutput(&Process{secrets: new(untrusted.Scrubber)}, slog.New(slog.DiscardHandler))
		exit := func() string { return untrusted.Reveal(o.withLastLine(errors.New("signal: killed"))) }

		// The plugin recovers from a panic, and runs on.
		o.log("panic: no account for lovelace@example.com")
		o.log("goroutine 1 [running]:")
		require.Contains(t, exit(), "lovelace")

		time.Sleep(time.Minute)
		require.Equal(t, "signal: killed", exit())

		// The old panic doesn't hide later lines either.
		o.log("out of memory")
		require.Equal(t, "signal: killed after some output: out of memory", exit())
	})
}
