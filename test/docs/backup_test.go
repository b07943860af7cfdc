package docs

import (
	"path/filepath"
	"regexp"
	"strconv"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"

	"penstock/internal/testkit/systems"
	"penstock/internal/testkit/testbucket"
)

// One cluster runs the pages on backup and recovery. The emitter "archive" is paused from the start, so only the restored
// cluster can have written its files.
func TestBackupPagesRunAsPrinted(t *testing.T) {
	systems.Only(t)
	page := read(t, "docs/operate/backup.md")
	bucketSections, _, _ := strings.Cut(page, "\n## Backup files\n")
	bucket := blocks(bucketSections, "bash")
	files := blocks(sectionOf(t, "docs/operate/backup.md", "## Backup files"), "bash")
	restore := blocks(sectionOf(t, "docs/operate/recover.md", "## Restore to a point in time"), "bash")
	require.Len(t, bucket, 2)
	require.Len(t, files, 4)
	require.Len(t, restore, 3)

	// The page's timestamp is only an example, so restore the newest point instead.
	verifyAndRestore := regexp.MustCompile(`--before \S+`).ReplaceAllString(restore[0]+restore[1], "")

	age, err := filepath.Abs(root + "/bin/servers/age/usr/bin")
	require.NoError(t, err)
	settings := strings.NewReplacer(
		"acme-backups", testbucket.Name+", endpoint: "+strconv.Quote(testbucket.InMemory(t).URL), "log_every: 10s", "log_every: 200ms",
		"age1...", "$(age-keygen -y key.txt)", "`", "",
	).Replace(blocks(page, "yaml")[0])
	const asFirstNode = `export PENSTOCK_NODE_ID=n1 PENSTOCK_TLS_CERT=tls/n1.pem PENSTOCK_TLS_KEY=tls/n1.key PENSTOCK_NODE_DATA_DIR=`

	out := runInTrialDirectory(t,
		"export PATH=$PATH:"+age+" "+strings.Join(testbucket.Env, " "),
		strings.Replace(threeNodes(t), "\nnode() {", "\nage-keygen -o key.txt\ncat >> node.yaml <<EOF\n"+settings+"EOF\nnode() {", 1),
		missing, load, saved,
		`saved`, // a node that is still taking its first backup would reject another
		// The nodes encrypt their downloads, so add --identity as the page says.
		strings.NewReplacer("verify ", "verify --identity key.txt ").Replace(files[0]+files[1]+files[2]),
		"("+asFirstNode+"copy\n"+strings.Replace(files[3], "--from", "--identity key.txt --from", 1)+")",
		`touch stop; wait $(cat load.pid); cat acked.* > before`,

		// The page must find this deletion among later ones.
		`penstock channel delete orders --discard --yes`,
		`sed s/orders/other/ channels.yaml | penstock channel apply -f -; penstock channel delete other --discard --yes; saved`,
		bashOf(sectionOf(t, "docs/operate/recover.md", "## Restore a deleted channel")),
		`missing before "after the copy"; saved`,
		bucket[0], bucket[1],

		`kill -9 $(cat n1.pid n2.pid n3.pid); wait $(cat n1.pid n2.pid n3.pid) || true; rm -r n1 n2 n3`,
		"("+asFirstNode+"n1\n"+verifyAndRestore+")",
		`node n1 7070; penstock health --ready --wait 1m --addr 127.0.0.1:7070; node n2 7080; node n3 7090`,
		restore[2], `penstock cluster resume --yes; penstock emitter resume orders/archive`,
		`missing before "after the restore"`,
		`for n in $(cat before); do until grep -rqF --include='*.ndjson' "$n" n1 n2 n3; do sleep 0.2; done; done`,
		`kill $(cat n1.pid n2.pid n3.pid); wait $(cat n1.pid n2.pid n3.pid); echo all ended`)
	require.Contains(t, out, " 0 are missing, after the restore")
	require.Contains(t, out, "all ended")
	require.Contains(t, out, " 0 are missing, after the copy")
	hashes := regexp.MustCompile(`state hash: +(\w+)\n`).FindAllStringSubmatch(out, -1)
	require.Len(t, hashes, 6)
	require.Equal(t, hashes[0][1], hashes[2][1], "the hashes of the file and of the state that it restores")
}

// saved waits until the bucket has all that the leader has applied.
const saved = `
number() { python3 -c "import json, sys; print(json.load(sys.stdin)$1)"; }
saved() {
  local want=0 addr index
  for addr in ${PENSTOCK_ADDR//,/ }; do
    index=$(penstock cluster status --addr $addr -o json | number '["state_hash"]["index"]')
    want=$((index > want ? index : want))
  done
  until [ "$(penstock status -o json | number '["backup"]["continuous"].get("saved_index", 0)')" -ge $want ]; do sleep 0.2; done
}
`

// Each event is a dead letter at two emitters, and still pending at a third.
func TestResendingTheDeadLettersOfARestoredChannelKeepsEveryByte(t *testing.T) {
	systems.Only(t)
	t.Parallel()
	restore := bashOf(sectionOf(t, "docs/operate/recover.md", "## Restore a deleted channel"))
	resend, _, _ := strings.Cut(bashOf(sectionOf(t, "docs/operate/recover.md", "### Resend the dead letters")), "\n")

	const attributes = `{"specversion":"1.0","source":"/shop","type":"paid",`
	payloads := []string{
		`"data":{"order": 1234567890123456789, "price":1.10,"big":1E400,"text":"<\u00e9é>","twice":1,"twice":2}}`,
		`"data":-9007199254740993}`,
		`"data_base64":"AP8K"}`,
	}
	var events []string
	for i, payload := range payloads {
		events = append(events, attributes+`"id":"`+strconv.Itoa(i)+`",`+payload)
	}

	setup := `cat > node.yaml <<EOF
node: {id: n1, data_dir: n1, http: "127.0.0.1:7070", raft: "127.0.0.1:7071", gossip: "127.0.0.1:7072"}
wal: {storage: disk}
backup: {s3: {bucket: ` + testbucket.Name + `, prefix: prod, endpoint: "` + testbucket.InMemory(t).URL + `"}, log_every: 200ms}
EOF
		penstock server --config node.yaml > n1.log 2>&1 &
		until penstock health --ready; do kill -0 $!; sleep 0.2; done
		echo "channels: [{name: orders, semantics: at-least-once, order: none, emitters: [{name: later, kind: file, delay: 1h},
			{name: a, kind: file, filter: 'int(event.type) > 0'}, {name: b, kind: file, filter: 'int(event.type) > 0'}]}]" |
			penstock channel apply -f - --ignore-trial
		printf '%s\n' '` + strings.Join(events, "' '") + `' | penstock send orders
		until [ "$(penstock dlq export | wc -l)" -eq 6 ]; do sleep 0.2; done`

	out := runInTrialDirectory(t,
		`mkdir /tmp/penstock-try; cd /tmp/penstock-try; export PENSTOCK_ADDR=127.0.0.1:7070 `+strings.Join(testbucket.Env, " "),
		setup, saved, `saved; penstock channel delete orders --discard --yes; saved`,
		"{ "+strings.Replace(restore, "--identity key.txt", "", 1)+"\n} | tee restore.out",
		`eval "$(grep 'penstock send' restore.out) --output json"`,
		`penstock tail orders --output json | tail -n 3 | sed 's/^/event /'`,
		`kill $(jobs -p); wait`)

	require.Regexp(t, strings.Replace(regexp.QuoteMeta(resend), "ID", "[0-9a-f]+", 1), out, "the restore prints the page's command")
	require.Regexp(t, `"sent": *3,\s*"accepted": *3,`, out)
	for _, payload := range payloads {
		require.Regexp(t, `(?m)^event .*`+regexp.QuoteMeta(payload)+`$`, out)
	}
}
