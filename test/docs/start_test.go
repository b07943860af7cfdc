package docs

import (
	"fmt"
	"io"
	"net/http"
	"net/http/httptest"
	"os"
	"path/filepath"
	"regexp"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"penstock/internal/testkit/launch"
	"penstock/internal/testkit/systems"
	"penstock/internal/testkit/testbucket"
)

var devInBackground = regexp.MustCompile(`(penstock dev\b[^&\n]*) &`)

// besideDev runs commands once the "penstock dev" in start is ready.
func besideDev(t *testing.T, start string, commands ...string) string {
	dir := t.TempDir()
	script := devInBackground.ReplaceAllString(start, "$1 --port-base 7070 > dev.out & dev=$$!") + `
until grep -qs ^READY dev.out; do kill -0 $dev; sleep 0.1; done
export PENSTOCK_ADDR=127.0.0.1:7070
` + strings.Join(commands, "\n") + "\nkill $(jobs -p); wait $dev"
	out := bash(t, fmt.Sprintf("export TMPDIR=%s; cd $TMPDIR\n%s", dir, movePorts(script, launch.Ports(t, pagePorts))), 4*time.Minute)
	t.Log(out)
	return out
}

func TestFirstScreenOfREADMERuns(t *testing.T) {
	t.Parallel()
	page := read(t, "README.md")
	channel := strings.Replace(blocks(page, "yaml")[0], "https://billing.example.com", "http://127.0.0.1:1", 1)
	out := besideDev(t, "cat > payments.yaml <<'END'\n"+channel+"END\npenstock dev -f payments.yaml &", blocks(page, "sh")[0], "penstock tail payments", "penstock ledger payments")
	require.Contains(t, out, `"cents": 1200`)
	require.Regexp(t, `payments +receipts +\S+ +1 `, out)
}

func TestGettingStartedRunsAsPrinted(t *testing.T) {
	t.Parallel()
	steps := blocks(read(t, "docs/start/getting-started.md"), "bash")
	require.Len(t, steps, 7)
	repository, err := filepath.Abs(root)
	require.NoError(t, err)
	setup := strings.NewReplacer("make build-core", "export PYTHONDONTWRITEBYTECODE=1", "$PWD/client", repository+"/client").Replace(steps[0])

	// A reader takes some time between the steps.
	out := besideDev(t, setup+steps[1], steps[2], `until curl -s -o /dev/null http://127.0.0.1:7099/; do sleep 0.1; done`,
		steps[3], steps[3], `until [[ $(penstock ledger orders) =~ billing\ +n.\ +1\ +1 ]]; do sleep 0.1; done`,
		steps[4], `until [[ $(penstock status) = *"dlq replay"* ]]; do sleep 0.2; done`,
		steps[5], steps[6])
	for _, want := range []string{`billing: 200 {"order": 1}`, `billing: 422 {"order": 2}`, "Found 1 event.", `billing: 200 {"order": 2}`} {
		require.Contains(t, out, want)
	}
	require.Regexp(t, `orders +billing +\S+ +2 +2 `, out)
	require.Regexp(t, `orders/billing  order-1/0 \(penstock.event\)  [\d.]+ms  delivered: 200\n`, out)
	require.Contains(t, out, "failed: 422")
	require.Contains(t, out, "delivered: 200 (a replay)")
}

// machines stands in for three hosts. Each is a directory, which its commands know as /proc/self/cwd.
const machines = `
export top=$PWD
mkdir -p 127.0.0.{1,2,3}/{etc/penstock,var/lib/penstock,var/lib/penstock-dlq}
ssh() { (cd "$top/${1#root@}" && env -u PENSTOCK_ADDR -u PENSTOCK_CA -u PENSTOCK_TOKEN_FILE bash -c "${*:2}"); }
rsync() { ssh "${4%%:*}" "cp -R '$PWD/$3.' ${4#*:}"; }
runuser() { "${@:4}"; }
systemctl() {
  if [ "$1" = stop ]; then kill -9 "$(cat pid)"; flock running true; return; fi
  set -a; . etc/penstock/environment; PENSTOCK_EMITTERS_SECRET_DIRS=/etc/penstock/secrets; set +a
  (flock 9; exec penstock server --config /etc/penstock/node.yaml) 9> running >> node.log 2>&1 &
  echo $! > pid
}
export -f runuser systemctl
trap 'tail -n 5 $top/*/node.log' ERR
`

// tokenArrives waits until every node gives a token the expected status.
const tokenArrives = `
responds() {
  for addr in ${PENSTOCK_ADDR//,/ }; do
    until [ "$(curl -s -o /dev/null -w '%{http_code}' --cacert tls/ca.pem -H "Authorization: Bearer $(cat $2)" https://$addr/v1/whoami)" = $1 ]; do sleep 0.1; done
  done
}
`

// relocate moves the generated settings to the test's ports and directories. The brackets keep the test from also
// replacing the text to search for.
const relocate = `
sed -i 's|/et[c]/penstock|/etc/penstock|; s| /va[r]/lib/penstock| /var/lib/penstock|' n?/node.yaml
sed -i 's|:7[0]70"|:7070"|; s|:7[0]71"|:7071"|; s|:7[0]72"|:7072"|; s|:7[0]75"|:7075"|' n?/node.yaml
sed -i '$a\  log_every: 200ms' n?/node.yaml
`

func TestProductionChecklistAndPilotRunAsPrinted(t *testing.T) {
	systems.Only(t)
	t.Parallel()
	posted := make(chan string, 100)
	slack := httptest.NewServer(http.HandlerFunc(func(_ http.ResponseWriter, r *http.Request) {
		body, _ := io.ReadAll(r.Body)
		posted <- r.URL.Path + " " + string(body)
	}))
	defer slack.Close()
	repository, err := filepath.Abs(root)
	require.NoError(t, err)
	pilot := blocks(read(t, "docs/start/pilot.md"), "bash")
	require.Len(t, pilot, 6)
	checklist := blocks(read(t, "docs/start/production.md"), "bash")
	require.Len(t, checklist, 6)
	firstUse, err := os.ReadFile("testdata/first-use.sh")
	require.NoError(t, err)

	script := strings.Join([]string{
		fmt.Sprintf("cd %s; export PATH=%[2]s/bin/servers/boto3/bin:$PATH PYTHONPATH=%[2]s/client/python", t.TempDir(), repository),
		machines, tokenArrives, saved,
		checklist[0], relocate, strings.Join(checklist[1:], "\n"),
		"copy_shared() {\n" + checklist[3] + "}", string(firstUse), pilot[0],
		`until [ "$(penstock ledger | grep -cE ' (slack|reminder) +\S+ +2 +2 ')" = 2 ]; do sleep 0.2; done; saved`,
		pilot[1], pilot[2], pilot[3], `echo "all disks are lost"`, pilot[4], pilot[5],
		`for i in 1 2 3; do ssh root@10.0.0.$i systemctl stop penstock; done`,
	}, "\n")
	script = strings.NewReplacer(
		"10.0.0.", "127.0.0.", "/etc/penstock", "/proc/self/cwd/etc/penstock", " /var/lib/penstock", " /proc/self/cwd/var/lib/penstock",
		"acme-backups", testbucket.Name+" --backup-endpoint "+testbucket.InMemory(t).URL,
		"AWS_ACCESS_KEY_ID=your-key-id\nAWS_SECRET_ACCESS_KEY=your-secret", strings.Join(testbucket.Env, "\n"),
		"https://hooks.slack.com", slack.URL, "delay: 1m", "delay: 1s",
	).Replace(movePorts(script, launch.Ports(t, pagePorts)))
	out := bash(t, "set -E\n"+script, 4*time.Minute)
	t.Log(out)

	before, after, _ := strings.Cut(out, "all disks are lost")
	require.Contains(t, before, "penstock_cluster_voters")
	require.Regexp(t, `packing \{.*'order': 17`, before)
	require.Regexp(t, `orders +packing +\S+ +2 +1 `, after)
	require.Regexp(t, `orders +reminder +\S+ +2 +2 `, after)
	require.Regexp(t, `drill +drill +\S+ +1 +0 `, after)
	var messages []string
	for len(posted) > 0 {
		messages = append(messages, <-posted)
	}
	require.Contains(t, messages, `/services/T000/B000/XXXX {"text":"Large order 17"}`)
	require.Contains(t, messages, `/services/T000/B000/XXXX {"text":"Has order 18 shipped?"}`)
}

func TestDevStopsCleanlyWhileOneNodeStillHasAnAttempt(t *testing.T) {
	t.Parallel()

	// The response comes after the other nodes could have stopped.
	arrived := filepath.Join(t.TempDir(), "arrived")
	slow := httptest.NewServer(http.HandlerFunc(func(http.ResponseWriter, *http.Request) {
		_ = os.WriteFile(arrived, nil, 0o600)
		time.Sleep(1800 * time.Millisecond)
	}))
	defer slow.Close()

	page := read(t, "README.md")
	channel := strings.Replace(blocks(page, "yaml")[0], "https://billing.example.com", slow.URL, 1)

	// besideDev requires the exit code 0.
	besideDev(t, "cat > payments.yaml <<'END'\n"+channel+"END\npenstock dev -f payments.yaml &", blocks(page, "sh")[0], "until [ -e "+arrived+" ]; do sleep 0.1; done")
}
