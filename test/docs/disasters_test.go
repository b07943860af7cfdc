package docs

import (
	"fmt"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"

	"penstock/internal/testkit/agekey"
	"penstock/internal/testkit/systems"
	"penstock/internal/testkit/testbucket"
)

// fileForEachNode writes what the function "node" of three-nodes.md passes as flags into n1.yaml, n2.yaml and n3.yaml.
const fileForEachNode = `
port=7070
for n in n1 n2 n3; do
  sed "s|^tls: {|tls: {cert: tls/$n.pem, key: tls/$n.key, |" node.yaml > $n.yaml
  echo "node: {id: $n, data_dir: $n, debug: '', http: '127.0.0.1:$port', raft: '127.0.0.1:$((port + 1))', gossip: '127.0.0.1:$((port + 2))'}" >> $n.yaml
  port=$((port + 10))
done`

// The emitter "archive" is paused until the end, so only the restored cluster can have written its files.
func TestDisastersLeadsFromTheLossOfAllDisksToDelivery(t *testing.T) {
	systems.Only(t)
	t.Parallel()
	key, bucket := agekey.New(t), testbucket.InMemory(t)
	settings := fmt.Sprintf("backup: {s3: {bucket: %s, endpoint: %q}, encrypt_to: [%s], log_every: 200ms}\n", testbucket.Name, bucket.URL, key.Public)

	out := runInTrialDirectory(t,
		"export "+strings.Join(testbucket.Env, " "),
		strings.Replace(threeNodes(t), "log: {format: text}\n", "log: {format: text}\n"+settings, 1),
		fileForEachNode, "cp "+key.File+" key.txt", missing, load,
		`touch stop; wait $(cat load.pid); cat acked.* > before`,
		`for n in $(cat before); do until grep -qsaF "$n" saved; do sleep 0.2; penstock backup fetch --config n1.yaml --identity key.txt --to - > saved || true; done; done`,
		`kill -9 $(cat n1.pid n2.pid n3.pid); wait || true; rm -r n1 n2 n3; SECONDS=0`,
		`export PENSTOCK_ADDR=127.0.0.1:7070,127.0.0.1:7080,127.0.0.1:7090`,
		bashOf(sectionOf(t, "docs/operate/recover.md", "### On machines")),
		`penstock audit`,
		`missing before "after the restore"`,
		`penstock cluster resume --yes`,
		`penstock emitter resume orders/archive`,
		`for n in $(cat before); do until grep -rqF --include='*.ndjson' "$n" n1 n2 n3; do sleep 0.2; done; done`,
		`echo "all delivered after $SECONDS s"; kill -9 $(jobs -p)`)

	require.Contains(t, out, " 0 are missing, after the restore")
	require.Contains(t, out, "all delivered")
	require.Regexp(t, `cluster\.promote.*success`, out)
	require.NotRegexp(t, `cluster\.promote.*rejected`, out)
}
