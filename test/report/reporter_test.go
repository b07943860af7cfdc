package main

import (
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"

	"penstock/internal/testkit/systems"
)

// TestSample is the input of the test below.
func TestSample(t *testing.T) {
	if os.Getenv("PENSTOCK_SAMPLE") == "" {
		return
	}
	t.Run("passes", func(t *testing.T) { t.Log("quiet") })
	t.Run("skips", func(t *testing.T) { t.Log("earlier"); t.Skip("no engine") })
	t.Run("elsewhere", func(t *testing.T) { t.Skip(systems.Reason) })
	t.Run("fails", func(t *testing.T) { t.Error("wrong value") })
	t.Run("dies", func(t *testing.T) { t.Log("last words"); os.Exit(3) })
}

func TestReportShowsFailuresAndListsTheTestsThatWereLeftOut(t *testing.T) {
	self, err := filepath.Abs(os.Args[0])
	require.NoError(t, err)
	sample := exec.Command("go", "tool", "test2json", "-p", "sample", self, "-test.v=test2json", "-test.run=^TestSample$")
	sample.Env = append(os.Environ(), "PENSTOCK_SAMPLE=1")
	events, err := sample.Output()
	require.Error(t, err)

	var screen, list strings.Builder
	r := reporter{screen: &screen, list: &list}
	require.NoError(t, r.read(strings.NewReader(string(events))))
	require.Equal(t, "  sample TestSample/skips: no engine\n", list.String())
	require.Contains(t, screen.String(), "wrong value")
	require.Contains(t, screen.String(), "last words")
	require.NotContains(t, screen.String(), "quiet")
}
