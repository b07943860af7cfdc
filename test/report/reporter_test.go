package main

import (
	"os"
	"os/exec"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"

	"penstock/internal/testkit/systems"
)

// sample skips the tests that are only the input of the test below.
func sample(t *testing.T) {
	if os.Getenv("PENSTOCK_SAMPLE") == "" {
		systems.RunsWith(t, "nothing: it is the input of another test")
	}
}

func TestSamplePasses(t *testing.T) {
	sample(t)
	t.Log("quiet")
	t.Run("skips", func(t *testing.T) { t.Log("earlier"); t.Skip("no engine") })
	t.Run("elsewhere", func(t *testing.T) { systems.RunsWith(t, "soak") })
}

func TestSampleFails(t *testing.T) {
	sample(t)
	t.Run("part", func(t *testing.T) { t.Error("wrong value") })
}

func TestSampleAsserts(t *testing.T) {
	sample(t)
	defer t.Log("the log of a node")
	require.NoError(t, os.ErrClosed)
}

func TestSampleDies(t *testing.T) {
	sample(t)
	t.Log("last words")
	os.Exit(3)
}

func TestSampleCrashes(t *testing.T) {
	sample(t)
	go panic("out of luck")
	select {}
}

// reportOf runs the sample tests that match the pattern, and returns what the report shows during the run and at its end.
func reportOf(t *testing.T, pattern string) (during, end string, err error) {
	cmd := exec.Command("go", "test", "-json", "-vet=off", "-count=1", "-run", pattern, ".")
	cmd.Env = append(os.Environ(), "PENSTOCK_SAMPLE=1")
	events, _ := cmd.Output() // some samples fail
	var screen, results, summary strings.Builder
	r := reporter{screen: &screen, results: &results, makeRerun: "make rerun"}
	require.NoError(t, r.read(strings.NewReader(string(events))))
	err = summarize(&summary, results.String())
	return screen.String(), summary.String(), err
}

func TestReportShowsFailuresAndListsOnlyTheTestsThatNoOtherTargetRuns(t *testing.T) {
	during, end, err := reportOf(t, "^TestSample(Passes|Fails)$")
	require.NoError(t, err)
	require.Contains(t, during, "wrong value")
	require.NotContains(t, during, "quiet")
	require.Regexp(t, `^left out: \S+ TestSamplePasses/skips: no engine\nFAILED: \S+ TestSampleFails\nrerun: .*\n1 passed, 1 failed, 1 skipped\n$`, end)
}

func TestReportCountsAPackageThatDiesAndShowsItsLastOutput(t *testing.T) {
	during, end, err := reportOf(t, "^TestSampleDies$")
	require.NoError(t, err)
	require.Contains(t, during, "last words")
	require.Contains(t, end, "0 passed, 1 failed, 0 skipped")
}

func TestReportNamesTheCauseOfACrash(t *testing.T) {
	_, end, err := reportOf(t, "^TestSampleCrashes$")
	require.NoError(t, err)
	require.Regexp(t, `^FAILED: .*: panic: out of luck\n`, end)
}

func TestReportNamesTheAssertionThatFailed(t *testing.T) {
	_, end, err := reportOf(t, "^TestSampleAsserts$")
	require.NoError(t, err)
	require.Regexp(t, `^FAILED: \S+ TestSampleAsserts: reporter_test.go:\d+: Received unexpected error: file already closed\n`, end)
}

func TestReportPrintsTheCommandThatRerunsOnlyTheFailedTest(t *testing.T) {
	_, end, err := reportOf(t, "^TestSample(Passes|Fails)$")
	require.NoError(t, err)
	require.Regexp(t, `\nrerun: make rerun PACKAGE=\S+/test/report TEST='TestSampleFails'\n`, end)
}

func TestReportRerunsTheTestThatACrashInterrupted(t *testing.T) {
	_, end, err := reportOf(t, "^TestSample(Passes|Dies)$")
	require.NoError(t, err)
	require.Regexp(t, `\nrerun: make rerun PACKAGE=\S+ TEST='TestSampleDies'\n`, end)
}

func TestARerunKeepsTheModuleTheSeedAndTheRaceDetector(t *testing.T) {
	env := map[string]string{"PENSTOCK_ALL": "1", "RAPID_SEED": "7"}
	command := strings.Fields("go -C connect test -json -race -cpu 1 -run TestA|TestB ./kafka ./nats")

	got := makeRerun(command, func(name string) string { return env[name] })

	require.Equal(t, "make rerun PENSTOCK_ALL=1 RAPID_SEED=7 MODULE_DIR=connect RACE=1", got)
}

func TestReportFailsIfNoTestHasRun(t *testing.T) {
	_, _, err := reportOf(t, "^TestThatWasRenamed$")
	require.ErrorContains(t, err, "no test has run")
}
