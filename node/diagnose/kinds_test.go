package diagnose

import (
	"flag"
	"fmt"
	"maps"
	"os"
	"regexp"
	"slices"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"
)

var update = flag.Bool("update", false, "write the summaries into the alert rules, and copy the rules into the Helm chart")

func TestKindsAreRankedInTheOrderOfTheirTableAndHaveASummary(t *testing.T) {
	rows := regexp.MustCompile(`= declare\("([a-z-]+)"`).FindAllStringSubmatch(read(t, "node/diagnose/kinds.go"), -1)
	require.Len(t, rows, len(kinds))

	for i, row := range rows {
		k := kind(row[1])
		require.Equal(t, i, k.rank(), k)
		require.Regexp(t, `^[A-Z][^{}\n]+\.$`, kinds[k].summary, k)
	}
}

func TestAlertRulesHaveTheSummaryOfEachKind(t *testing.T) {
	const (
		rulesFile = "deploy/prometheus/alerts.yml"
		chartFile = "deploy/helm/penstock/files/alerts.yml"
		indent    = "            "
		begin     = indent + "{{- /* Begin of the sentences from node/diagnose/kinds.go. */ -}}\n"
		end       = indent + "{{- /* End of the sentences. */ -}}\n"
	)
	head, rest, _ := strings.Cut(read(t, rulesFile), begin)
	_, tail, found := strings.Cut(rest, end)
	require.True(t, found, "%s lacks the markers", rulesFile)

	var sentences strings.Builder
	keyword := "if"
	for _, k := range slices.Sorted(maps.Keys(kinds)) {
		fmt.Fprintf(&sentences, "%s{{- %s eq $kind %q }}%s\n", indent, keyword, k, kinds[k].summary)
		keyword = "else if"
	}
	// The nodes may be newer than the rules.
	sentences.WriteString(indent + "{{- else }}Penstock reports {{ $kind }}.{{ end -}}\n")
	want := head + begin + sentences.String() + end + tail

	for _, path := range []string{rulesFile, chartFile} {
		if *update {
			require.NoError(t, os.WriteFile("../../"+path, []byte(want), 0o644))
		}
		require.Equal(t, want, read(t, path), "run go test ./node/diagnose -run AlertRules -update")
	}
}
