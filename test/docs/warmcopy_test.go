package docs

import (
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"penstock/internal/testkit/launch"
	"penstock/internal/testkit/systems"
)

func bashOf(text string) string { return strings.Join(blocks(text, "bash"), "\n") }

// sectionOf returns the text between a heading and the next one. The section must exist and contain commands to run.
func sectionOf(t *testing.T, path, heading string) string {
	t.Helper()
	_, rest, found := strings.Cut(read(t, path), "\n"+heading+"\n")
	require.True(t, found, "%s has no heading %q", path, heading)

	text, _, _ := strings.Cut(rest, "\n##")
	require.NotEmpty(t, blocks(text, "bash"), "%s has no commands under %q", path, heading)
	return text
}

// threeNodes returns the commands of three-nodes.md up to its channel. They leave the emitter "archive" paused.
func threeNodes(t *testing.T) string {
	start, _, found := strings.Cut(read(t, "docs/start/three-nodes.md"), "\n## Events\n")
	require.True(t, found)
	return strings.Replace(bashOf(start), "make build\nexport PATH=$PWD/bin:$PATH\n", "", 1) + "\npenstock emitter pause orders/archive"
}

// runInTrialDirectory runs commands that continue three-nodes.md, with a directory and ports of their own.
func runInTrialDirectory(t *testing.T, commands ...string) string {
	dir := filepath.Join(t.TempDir(), "try")
	script := movePorts(strings.ReplaceAll(strings.Join(commands, "\n"), "/tmp/penstock-try", dir), launch.Ports(t, pagePorts))
	out := bash(t, "set -E\ntrap 'tail -n 5 "+dir+"/*.log; kill -9 $(jobs -p)' ERR\n"+script, 4*time.Minute)
	t.Log(out)
	return out
}

// The tests of package node add distance, in virtual time.
func TestWarmCopyRunsAsPrinted(t *testing.T) {
	systems.Only(t)
	t.Parallel()
	add := sectionOf(t, "docs/operate/warm-copy.md", "## Add the copy")
	recovery := sectionOf(t, "docs/operate/warm-copy.md", "## Fail over to the copy")

	out := runInTrialDirectory(t, threeNodes(t), missing, load,
		bashOf(add),
		`touch stop; wait $(cat load.pid); cat acked.* > before`,
		`PENSTOCK_ADDR=127.0.0.1:7100 missing before "on the copy"`,                           // a read waits until the node has caught up
		`pids=$(cat n1.pid n2.pid n3.pid); kill -9 $pids; wait $pids || true; rm -r n1 n2 n3`, // the region is lost
		bashOf(recovery),
		`missing before "after the recovery"`,
		`penstock emitter resume orders/archive`,
		`for n in $(cat before); do until grep -rqF --include='*.ndjson' "$n" n1 n2 n4; do sleep 0.2; done; done`,
		`kill -9 $(cat n1.pid n2.pid n4.pid); echo all delivered`)

	require.Regexp(t, `n4 +non-voter`, out)
	require.Contains(t, out, " 0 are missing, after the recovery")
	require.Contains(t, out, "all delivered")
}
