// Package power_test uses the fault harness to cut the power of real nodes, each on separate file systems. The
// harness's checkers judge the result. The tests need root on Linux, and otherwise skip with the reason.
package power_test

import (
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"

	"penstock/internal/testkit/launch"
	"penstock/internal/testkit/systems"
)

const (
	harnessPass  = 0
	harnessLacks = 5 // `jepsen doctor`: the machine lacks something
)

// One node, a majority, and all three lose power under load, and with it their unsynced data. No acknowledged event is
// lost, the logs are identical, and all nodes recover by themselves. The test makes at least 5 cuts, or 200 with
// PENSTOCK_FULL=1.
func TestPowerCutsLoseNothing(t *testing.T) {
	systems.Only(t)

	// The short form has a fixed seed, because some seeds leave no majority for most of so short a run, which makes it invalid.
	least, span, seed := 5, "24s", []string{"--seed", "2"}
	if full() {
		least, span, seed = 200, "20m", nil
	}

	faults := run(t, append(seed, "--nemesis", "power,power-some,power-all,power-fresh", "--time", span)...)
	cuts := strings.Count(faults, "EIO seen after FS_IOC_SHUTDOWN")
	t.Logf("%d power cuts of a node in %s", cuts, span)
	require.GreaterOrEqual(t, cuts, least)
}

// This sequence lost acknowledged data elsewhere (nats-io/nats-server#7564). A is paused while B and C commit. Then B
// loses power, C is paused, and A and B must continue. The test runs 20 rounds, only with PENSTOCK_FULL=1. The
// harness's long form has one round.
func TestPauseAndPowerCutOfTheNewestLoseNothing(t *testing.T) {
	if !full() {
		systems.RunsWith(t, "soak")
	}
	faults := run(t, "--nemesis", "pause-kill", "--time", "15m", "--min-faults", "20")
	require.GreaterOrEqual(t, strings.Count(faults, `"phase":"confirmed"`), 20)
}

func full() bool { return os.Getenv("PENSTOCK_FULL") == "1" }

// run plays one run of the harness, wants its result to be PASS, and returns the record of its faults.
func run(t *testing.T, args ...string) string {
	t.Helper()
	if os.Getuid() != 0 {
		t.Skip("power cuts need root: nodes get file systems and networks of their own")
	}
	dir := t.TempDir()
	harness := filepath.Join(dir, "jepsen")
	build := exec.Command("go", "build", "-o", harness, "penstock/jepsen")
	out, err := build.CombinedOutput()
	require.NoError(t, err, "%s", out)
	doctor := exec.Command(harness, "doctor")
	if out, err = doctor.CombinedOutput(); doctor.ProcessState.ExitCode() == harnessLacks {
		t.Skipf("this machine cannot cut power:\n%s", out)
	}
	require.NoError(t, err, "%s", out)

	binary, err := launch.Binary()
	require.NoError(t, err)
	kept, err := os.MkdirTemp("", "penstock-power-")
	require.NoError(t, err)
	t.Cleanup(func() {
		if t.Failed() {
			t.Logf("the evidence is kept in %s", kept)
			return
		}
		require.NoError(t, os.RemoveAll(kept))
	})
	// Other tests share the machine, so recovery may take longer. The safety checks get no such allowance.
	play := exec.Command(harness, append([]string{"run", "--binary", binary, "--out", kept, "--patience", "3", "--min-acks", "200"}, args...)...)
	out, err = play.CombinedOutput()
	t.Logf("%s", out)
	require.NoError(t, err, "%s", regexp.MustCompile(`.* FAIL .*\n.*`).FindAll(out, -1))
	require.Equal(t, harnessPass, play.ProcessState.ExitCode())
	faults, err := os.ReadFile(filepath.Join(kept, "faults.jsonl"))
	require.NoError(t, err)
	return string(faults)
}
