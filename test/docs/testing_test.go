package docs

import (
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"penstock/internal/testkit/systems"
)

func TestTestingGuideRunsAsPrinted(t *testing.T) {
	systems.Only(t)
	t.Parallel()
	page := read(t, "docs/guides/testing.md")
	repository, err := filepath.Abs(root)
	require.NoError(t, err)

	files := map[string]string{
		"channels.yaml":   blocks(page, "yaml")[0],
		"conftest.py":     blocks(page, "python")[0],
		"test_orders.py":  blocks(page, "python")[1],
		"orders_test.go":  blocks(page, "go")[0],
		"orders.test.mjs": blocks(page, "javascript")[0],
	}

	// The binary under test is on the path already, so make only has to know the target.
	setup := strings.NewReplacer("make -C", "make -n -C", "$PENSTOCK_CHECKOUT/bin:", "").Replace(strings.Join(blocks(page, "bash"), ""))

	for language, command := range map[string]string{
		"pytest": `PYTHONPATH=$PENSTOCK_CHECKOUT/client/python $PENSTOCK_CHECKOUT/bin/servers/pytest/bin/python -B -m pytest -s`,
		"node":   `mkdir node_modules; ln -s "$PENSTOCK_CHECKOUT/client/typescript" node_modules/penstock; node --test`,
		"go": `go mod init shop
go mod edit -require penstock/client@v0.0.0 -replace "penstock/client=$PENSTOCK_CHECKOUT/client"
go test -vet=off -v`,
	} {
		t.Run(language, func(t *testing.T) {
			dir, temporary := t.TempDir(), t.TempDir()
			for name, text := range files {
				require.NoError(t, os.WriteFile(filepath.Join(dir, name), []byte(text), 0o600))
			}

			script := fmt.Sprintf("cd %q; export TMPDIR=%q PENSTOCK_CHECKOUT=%q\n%s%s", dir, temporary, repository, setup, command)
			require.Contains(t, bash(t, script, 4*time.Minute), "delivered: 20")

			left, err := filepath.Glob(filepath.Join(temporary, "penstock-dev-*"))
			require.NoError(t, err)
			require.Empty(t, left, "the fixture must let Penstock delete its data")
		})
	}
}

func TestDevFollowsItsFileAcrossARestartOnOtherPorts(t *testing.T) {
	t.Parallel()
	out := bash(t, "cd "+t.TempDir()+`
trap 'cat log' EXIT
await() { until grep -qs "$1" "$2"; do kill -0 $dev; sleep 0.1; done; }
save() { echo "channels: [{name: orders, semantics: at-least-once, order: none, emitters: [$1]}]" > new; mv new channels.yaml; }
start() {
  rm -f out
  penstock dev -f channels.yaml --data data --port-base 0 "$@" > out 2>> log & dev=$!
  await ^READY out
  export PENSTOCK_ADDR=$(awk 'NR == 1 {print $2}' out)
}

save '{name: jobs, kind: queue}'
start
echo '{"order": 1}' | penstock send orders

save '{name: jobs, kind: queue}, {name: print, kind: stdout, start: earliest}'
await '"order"' out

save '{name: print, kind: stdout, start: earliest}'
await 'last good spec' log
penstock ledger orders
kill $dev; wait $dev

start --discard
echo '{"order": 2}' | penstock send orders
await '"order": *2' out
kill $dev; wait $dev
`, 2*time.Minute)

	require.Regexp(t, `channels.yaml:1: channel "orders": .*--discard`, out)
	require.Regexp(t, `orders +jobs +\S+ +1 `, out, "the rejected edit must keep the queue's event")
	require.Contains(t, out, "- emitters[jobs]")
}
