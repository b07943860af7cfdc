package docs

import (
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"penstock/internal/systems"
)

// load sends events one by one, three at a time, until there is a file named stop. Those that were acknowledged are in the files acked.*.
const load = `
for w in 1 2 3; do
  (i=0; until [ -e stop ]; do
    i=$((i+1))
    if echo "{\"n\": \"$w-$i\"}" | penstock send orders --token-file shop.token > /dev/null 2>> send.log; then echo "\"$w-$i\"" >> acked.$w; else echo "$w-$i" >> failed; fi
  done) &
  echo $! >> load.pid
done
until [ -e acked.1 ] && [ -e acked.2 ] && [ -e acked.3 ]; do sleep 0.1; done
`

// missing prints those of the file $1 that no event of the channel holds.
const missing = `
missing() { penstock tail orders -o json | grep -o '"n": *"[^"]*"' | grep -o '"[0-9-]*"$' | sort > held; sort "$1" | comm -23 - held | tee lost; echo "of $(wc -l < "$1") events $(wc -l < lost) are missing, $2"; [ ! -s lost ]; }
`

// TestUpgradeBackupAndRestoreRunAsPrinted: while events come in, each node of a cluster is stopped and started from another file of the same build, then one
// is copied; all disks are lost, and the copy has all that was acknowledged before it.
func TestUpgradeBackupAndRestoreRunAsPrinted(t *testing.T) {
	systems.Only(t)
	dir := filepath.Join(t.TempDir(), "try")
	start, _, found := strings.Cut(read(t, "docs/getting-started.md"), "\n## Events\n")
	require.True(t, found)
	start = strings.Replace(strings.Join(blocks(start, "bash"), "\n"), "make build\nexport PATH=$PWD/bin:$PATH\n", "", 1)
	rolling, rest, found := strings.Cut(read(t, "docs/upgrade.md"), "\n## Backup\n")
	require.True(t, found)
	backup, restore, found := strings.Cut(rest, "\n## Restore\n")
	require.True(t, found)
	page := func(text string) string { return strings.Join(blocks(text, "bash"), "\n") }

	script := strings.Join([]string{
		start,
		`mkdir bin new; for d in bin new; do cp -L "$(command -v penstock)" $d/; done; export PATH=$PWD/bin:$PATH; hash -r`,
		missing, load,
		page(rolling),
		`cat acked.* > before; missing before "after the upgrade"`,
		page(backup),
		`touch stop; wait $(cat load.pid); cat acked.* > all; missing all "after the backup"; cat failed 2>/dev/null || true`,
		page(restore),
		`missing before "after the restore"`,
		`kill $(cat n3.pid n4.pid n5.pid); wait $(cat n3.pid) $(cat n4.pid) $(cat n5.pid); echo all ended`,
	}, "\n")
	script = movePorts(strings.ReplaceAll(script, "/tmp/penstock-try", dir), freeBase(t))
	out := bash(t, "set -E\ntrap 'tail -n 5 "+dir+"/*.log; kill -9 $(jobs -p)' ERR\n"+script, 4*time.Minute)
	t.Log(out)
	for _, want := range []string{"0 are missing, after the upgrade", "0 are missing, after the backup", "0 are missing, after the restore", "all ended"} {
		require.Contains(t, out, want)
	}
	require.NotContains(t, out, "balanced  no")
}
