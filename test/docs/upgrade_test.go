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

// load sends single events, three at a time, until a file named stop exists. The files acked.* list the acknowledged
// ones.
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

// missing prints the entries of the file $1 that are in no event of the channel.
const missing = `
missing() { penstock tail orders -o json | grep -o '"n": *"[^"]*"' | grep -o '"[0-9-]*"$' | sort > held; sort "$1" | comm -23 - held | tee lost; echo "of $(wc -l < "$1") events $(wc -l < lost) are missing, $2"; [ ! -s lost ]; }
`

// While events come in, each node of a cluster is stopped and started from another file of the same build.
func TestUpgradeRunsAsPrinted(t *testing.T) {
	systems.Only(t)
	dir := filepath.Join(t.TempDir(), "try")
	start, _, found := strings.Cut(read(t, "docs/start/three-nodes.md"), "\n## Events\n")
	require.True(t, found)
	start = strings.Replace(strings.Join(blocks(start, "bash"), "\n"), "make build\nexport PATH=$PWD/bin:$PATH\n", "", 1)

	script := strings.Join([]string{
		start,
		`mkdir bin new; for d in bin new; do cp -L "$(command -v penstock)" $d/; done; export PATH=$PWD/bin:$PATH; hash -r`,
		missing, load,
		// The loop ends with status 0 even if it breaks, so make that a failure.
		strings.ReplaceAll(bashOf(read(t, "docs/operate/upgrade.md")), "|| break", "|| exit"),
		`touch stop; wait $(cat load.pid); cat acked.* > all; missing all "after the upgrade"; cat failed 2>/dev/null || true`,
		`kill $(cat n1.pid n2.pid n3.pid); wait $(cat n1.pid n2.pid n3.pid); echo all ended`,
	}, "\n")
	script = movePorts(strings.ReplaceAll(script, "/tmp/penstock-try", dir), launch.Ports(t, pagePorts))
	out := bash(t, "set -E\ntrap 'tail -n 5 "+dir+"/*.log; kill -9 $(jobs -p)' ERR\n"+script, 4*time.Minute)
	t.Log(out)
	for _, want := range []string{"0 are missing, after the upgrade", "all ended"} {
		require.Contains(t, out, want)
	}
}
