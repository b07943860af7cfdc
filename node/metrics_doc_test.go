package node

import (
	"flag"
	"fmt"
	"maps"
	"os"
	"regexp"
	"slices"
	"strings"
	"testing"

	"github.com/prometheus/client_golang/prometheus"
	"github.com/stretchr/testify/require"

	"penstock/node/api/listen"
	"penstock/wal/bucket"
)

// described is a metric as the document has it.
type described struct{ name, kind, labels, help string }

var descriptor = regexp.MustCompile(`fqName: "([^"]+)", help: "([^"]*)", .*variableLabels: \{([^}]*)\}`)

// metricsOf returns all metrics in an open node's registry, including those without series.
func metricsOf(t *testing.T) []described {
	t.Helper()
	cfg := single(t)
	cfg.Backup.S3.Bucket = "backups"
	opts := quiet(t)
	opts.Host.BackupBucket = newMemoryBucket()
	n, err := open(t.Context(), cfg, opts.withDefaults(cfg))
	require.NoError(t, err)
	bucket.NewMetrics(n.registry)
	n.registry.MustRegister(listen.Limit(nil, listen.Limits{}).Metrics()...) // Run registers them, with the HTTP port
	descs := make(chan *prometheus.Desc)
	go func() { n.registry.Describe(descs); close(descs) }()
	byName := map[string]described{}
	for d := range descs {
		m := descriptor.FindStringSubmatch(d.String())
		require.NotNil(t, m, d.String())
		if strings.HasPrefix(m[1], "penstock_") {
			byName[m[1]] = described{name: m[1], labels: strings.ReplaceAll(m[3], ",", ", "), help: m[2]}
		}
	}
	families, err := n.registry.Gather()
	require.NoError(t, err)
	kinds := map[string]string{}
	for _, f := range families {
		kinds[f.GetName()] = strings.ToLower(f.GetType().String())
	}
	require.NoError(t, n.close())
	var out []described
	for _, name := range slices.Sorted(maps.Keys(byName)) {
		m := byName[name]
		switch m.kind = kinds[name]; { // one without a series yet does not say; a real Prometheus checks it (test/e2e)
		case m.kind != "":
		case strings.HasSuffix(name, "_timestamp_seconds"), strings.Contains(name, "_oldest_"), strings.HasSuffix(name, "_lag_seconds"),
			strings.HasSuffix(name, "_overdue_seconds"):
			m.kind = "gauge"
		case strings.HasSuffix(name, "_total"):
			m.kind = "counter"
		case strings.HasSuffix(name, "_seconds") && !strings.HasPrefix(name, "penstock_fsm_"): // the state measures no times
			m.kind = "histogram"
		default:
			m.kind = "gauge"
		}
		out = append(out, m)
	}
	require.Greater(t, len(out), 50)
	return out
}

var updateDocument = flag.Bool("update", false, "write docs/reference/metrics.md anew")

var stableRow = regexp.MustCompile("(?m)^\\| `(penstock_\\w+)` \\| \\w+ \\| stable \\|")

// stableMetrics returns the names that the document marks as stable. That column is the only one edited by hand, so a new
// metric is diagnostic until somebody decides to promise it.
func stableMetrics(t *testing.T) map[string]bool {
	text, err := os.ReadFile("../docs/reference/metrics.md")
	require.NoError(t, err)

	stable := map[string]bool{}
	for _, row := range stableRow.FindAllStringSubmatch(string(text), -1) {
		stable[row[1]] = true
	}
	return stable
}

func TestAlertsAndDashboardUseOnlyStableMetrics(t *testing.T) {
	stable := stableMetrics(t)
	metricName := regexp.MustCompile(`penstock_\w+`)
	histogramSuffix := regexp.MustCompile(`_(bucket|sum|count)$`)

	for _, path := range []string{"../deploy/prometheus/alerts.yml", "../deploy/grafana/penstock.json"} {
		text, err := os.ReadFile(path)
		require.NoError(t, err)

		names := metricName.FindAllString(string(text), -1)
		require.NotEmpty(t, names, path)
		for _, name := range names {
			family := histogramSuffix.ReplaceAllString(name, "")
			require.True(t, stable[name] || stable[family], "%s uses %s, which metrics.md does not mark as stable", path, name)
		}
	}
}

// The document's table is generated from the registry, with full names so that a search
// finds them.
func TestMetricsDocument(t *testing.T) {
	const path, begin, end = "../docs/reference/metrics.md", "<!-- table -->\n", "<!-- /table -->"
	stable := stableMetrics(t)

	var b strings.Builder
	b.WriteString("\n| metric | type | stability | labels | meaning |\n|---|---|---|---|---|\n")
	for _, m := range metricsOf(t) {
		require.NotEmpty(t, m.help, m.name)
		stability := "diagnostic"
		if stable[m.name] {
			stability = "stable"
		}
		delete(stable, m.name)
		b.WriteString(strings.ReplaceAll(fmt.Sprintf("| `%s` | %s | %s | %s | %s |\n", m.name, m.kind, stability, m.labels, strings.ReplaceAll(m.help, "|", "\\|")), "|  |", "| |"))
	}
	b.WriteByte('\n')
	require.Empty(t, stable, "these metrics are marked as stable, but no longer exist")

	text, err := os.ReadFile(path)
	require.NoError(t, err)
	head, rest, ok := strings.Cut(string(text), begin)
	require.True(t, ok)
	old, foot, ok := strings.Cut(rest, end)
	require.True(t, ok)
	if *updateDocument {
		require.NoError(t, os.WriteFile(path, []byte(head+begin+b.String()+end+foot), 0o644))
		return
	}
	require.Equal(t, b.String(), old, "docs/reference/metrics.md: go test ./node -run MetricsDocument -update")
}
