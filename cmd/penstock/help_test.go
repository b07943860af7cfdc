package main

import (
	"strings"
	"testing"

	"github.com/spf13/pflag"
	"github.com/stretchr/testify/require"
)

func TestHelpBeginsWithEverydayCommandsAndEndsWithTools(t *testing.T) {
	_, out, _ := cli(t, nil, "", "--help")
	require.Regexp(t, `(?s)Everyday commands:\n  status .*Tools:.*bench`, out)
}

func TestHelpListsASwitchWithoutAValue(t *testing.T) {
	_, out, _ := cli(t, nil, "", "channel", "apply", "--help")

	require.Contains(t, out, "-y, --yes  ")
	require.NotContains(t, out, "true|false")
	require.NotContains(t, out, "default false")
}

func TestQueuePointsToTheEmitterCommands(t *testing.T) {
	code, _, errs := cli(t, nil, "", "queue", "purge", "jobs", "--yes")
	require.Equal(t, exitUsage, code)
	require.Contains(t, errs, "penstock emitter purge")
}

func TestEveryDurationFlagAcceptsDays(t *testing.T) {
	for _, c := range allCommands(new(app).rootCommand()) {
		c.LocalFlags().VisitAll(func(f *pflag.Flag) {
			if f.Value.Type() == "duration" {
				require.NoError(t, f.Value.Set("2d"), "%s --%s", c.CommandPath(), f.Name)
				require.Equal(t, "48h0m0s", f.Value.String())
			}
		})
	}
}

func TestDevWarnsOfSettingsThatItIgnores(t *testing.T) {
	var out strings.Builder
	a := &app{stdout: &out, stderr: &out, environ: []string{"PENSTOCK_EMITTERS_SECRET_DIRS=/s", "PENSTOCK_SECRET_KEY=k"}}
	a.run(t.Context(), []string{"dev", "--nodes", "0"})

	require.Contains(t, out.String(), "$PENSTOCK_EMITTERS_SECRET_DIRS is ignored")
	require.NotContains(t, out.String(), "PENSTOCK_SECRET_KEY")
}
