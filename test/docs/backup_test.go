package docs

import (
	"path/filepath"
	"regexp"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"penstock/internal/testkit/launch"
	"penstock/internal/testkit/systems"
)

// The emitter "archive" is paused from the start, so only the restored cluster can have written its files.
func TestBackupDrillRunsAsPrinted(t *testing.T) {
	systems.Only(t)
	dir := filepath.Join(t.TempDir(), "try")
	page := func(text string) string { return strings.Join(blocks(text, "bash"), "\n") }
	start, _, found := strings.Cut(read(t, "docs/start/getting-started.md"), "\n## Events\n")
	require.True(t, found)
	backup, restore, found := strings.Cut(read(t, "docs/operate/backup.md"), "\n## Restore\n")
	require.True(t, found)

	script := strings.Join([]string{
		strings.Replace(page(start), "make build\nexport PATH=$PWD/bin:$PATH\n", "", 1),
		`penstock emitter pause orders/archive`,
		missing, load,
		`until [ -s acked.1 ]; do sleep 0.1; done; cat acked.* > before`,
		page(backup),
		`touch stop; wait $(cat load.pid)`,
		page(restore),
		`missing before "after the restore"`,
		`for n in $(cat before); do until grep -rqF --include='*.ndjson' "$n" n1 n2 n3; do sleep 0.2; done; done`,
		`kill $(cat n1.pid n2.pid n3.pid); wait $(cat n1.pid n2.pid n3.pid); echo all ended`,
	}, "\n")
	script = movePorts(strings.ReplaceAll(script, "/tmp/penstock-try", dir), launch.Ports(t, pagePorts))
	out := bash(t, "set -E\ntrap 'tail -n 5 "+dir+"/*.log; kill -9 $(jobs -p)' ERR\n"+script, 4*time.Minute)
	t.Log(out)
	require.Contains(t, out, " 0 are missing, after the restore")
	require.Contains(t, out, "all ended")
	hashes := regexp.MustCompile(`state hash: +(\w+)\n`).FindAllStringSubmatch(out, -1)
	require.Len(t, hashes, 4)
	require.Equal(t, hashes[0][1], hashes[3][1], "the hashes of the backup and of the restored state")
}
