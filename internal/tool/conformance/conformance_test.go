package conformance

import (
	"log/slog"
	"os"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"go.uber.org/goleak"

	"penstock/internal/testkit/testplugin"
)

func TestMain(m *testing.M) {
	testplugin.ServeIfAsked()
	goleak.VerifyTestMain(m)
}

// test/e2e shows that the examples pass.
func TestTheSuiteFindsAPluginThatLies(t *testing.T) {
	self, err := os.Executable()
	require.NoError(t, err)

	for detail, o := range map[string]Options{
		"want STATUS_ALREADY_THERE": {Sink: `{"exactness":1}`},
		"0 results for 10 events":   {Sink: `{"fault":"no-results"}`},
		"the uncommitted record":    {Source: `{}`},
	} {
		o.Executable, o.Connector, o.Dir, o.Env = self, "test", t.TempDir(), []string{"GORACE"}
		o.Wait, o.Logger = 200*time.Millisecond, slog.New(slog.DiscardHandler)
		results, err := Run(t.Context(), o)
		require.NoError(t, err)

		last := results[len(results)-1]
		require.False(t, last.OK)
		require.Contains(t, last.Detail, detail)
	}
}
