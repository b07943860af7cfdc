// Package rules_test checks the alert rules of deploy/prometheus against the exported metrics, the runbook and the rule
// tests. It runs promtool if it finds it on the path, in PROMTOOL, or in bin (make bin/promtool).
package rules_test

import (
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"penstock/internal/testkit/systems"
)

const (
	root  = "../.."
	rules = root + "/deploy/prometheus"
)

func read(t *testing.T, path string) string {
	t.Helper()
	b, err := os.ReadFile(path)
	require.NoError(t, err)
	return string(b)
}

func alerts(t *testing.T) []string {
	t.Helper()
	var names []string
	for _, m := range regexp.MustCompile(`(?m)- alert: (\w+)`).FindAllStringSubmatch(read(t, rules+"/alerts.yml"), -1) {
		names = append(names, m[1])
	}
	require.NotEmpty(t, names)
	return names
}

func TestRulesPassPromtool(t *testing.T) {
	systems.Only(t)
	tool := os.Getenv("PROMTOOL")
	if tool == "" {
		tool, _ = exec.LookPath("promtool")
	}
	if local, _ := filepath.Abs(root + "/bin/promtool"); tool == "" {
		if _, err := os.Stat(local); err == nil {
			tool = local
		}
	}
	if tool == "" {
		t.Skip("no promtool; make test-systems downloads it")
	}

	for _, args := range [][]string{{"check", "rules", "alerts.yml"}, {"test", "rules", "alerts_test.yml"}} {
		cmd := exec.Command(tool, args...)
		cmd.Dir = rules
		out, err := cmd.CombinedOutput()
		require.NoError(t, err, "%s", out)
	}
}

func TestEachAlertHasATestARunbookEntryAndARealMetric(t *testing.T) {
	tests, runbook, text := read(t, rules+"/alerts_test.yml"), read(t, root+"/docs/operate/runbook.md"), read(t, rules+"/alerts.yml")

	for _, name := range alerts(t) {
		require.True(t, strings.Contains(tests, name+" fires"), name)
		require.True(t, strings.Contains(tests, name+" is quiet"), name)
		require.True(t, strings.Contains(runbook, "### "+name+"\n"), "no runbook entry of %s", name)
		if !strings.HasSuffix(name, "Finding") { // those two link to the section of their kind
			require.True(t, strings.Contains(text, "runbook_url: https://penstock.example/docs/operate/runbook.html#"+strings.ToLower(name)), name)
		}
	}

	// The document is made from the registry of a node (TestMetricsDocument).
	documented := read(t, root+"/docs/reference/metrics.md")
	for _, metric := range regexp.MustCompile(`penstock_\w+`).FindAllString(text, -1) {
		require.Contains(t, documented, "| `"+metric+"` |", "no part exports %s", metric)
	}
}

// Both queues have alerts of depth, age and rate, apart from each other.
func TestDeadLettersAndPoisonHaveAlertsOfTheirOwn(t *testing.T) {
	for _, name := range []string{
		"PenstockDeadLetterDepth", "PenstockDeadLetterAge", "PenstockDeadLetterRate", "PenstockPoisonDepth", "PenstockPoisonAge", "PenstockPoisonRate",
	} {
		require.Contains(t, alerts(t), name)
	}
}

// A rate stays up for as long as its window. If that reaches the rule's "for", a fault that is long over raises the alert.
func TestNoAlertBeginsAfterItsFaultHasEnded(t *testing.T) {
	waiting := regexp.MustCompile(`expr: .*\[(\w+)\].*\n\s+for: (\w+)`).FindAllStringSubmatch(read(t, rules+"/alerts.yml"), -1)
	require.NotEmpty(t, waiting)
	for _, m := range waiting {
		window, err := time.ParseDuration(m[1])
		require.NoError(t, err)
		wait, err := time.ParseDuration(m[2])
		require.NoError(t, err)
		require.True(t, wait == 0 || window < wait, m[0])
	}
}
