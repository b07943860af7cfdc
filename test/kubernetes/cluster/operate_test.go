package cluster

import (
	"fmt"
	"os"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
)

func TestHelmTestPasses(t *testing.T) {
	begin(t)
	require.Equal(t, 3, strings.Count(follow(t, "helm test"), "Succeeded"))
}

func TestTheChartAppliesAndPrunesChannelsAsPrinted(t *testing.T) {
	begin(t)
	page, err := os.ReadFile("../../../docs/guides/git.md")
	require.NoError(t, err)
	printed := blocksByHeading(t, string(page))["With Helm"]
	require.NotEmpty(t, printed)

	shell(t, `mkdir channels
		echo 'channels: [{name: orders, semantics: at-least-once, order: none, emitters: [{name: log, kind: stdout, late_after: 1h}]}]' > channels/orders.yaml
		echo 'channels: [{name: shop.stray, semantics: at-least-once, order: none}]' | penstock channel apply -f -
		if penstock channel diff -f channels --scope 'orders,shop.*'; then false; fi`)
	require.Contains(t, runBlocks(t, printed), "stray")
	shell(t, "penstock channel diff -f channels --scope 'orders,shop.*'")
	shell(t, "helm -n events upgrade prod deploy/helm/penstock --reuse-values --set channels.enabled=false") // later tests make their own channels
}

func TestAUserSendsAndExportsTheDeadLettersOfAllNodes(t *testing.T) {
	begin(t)

	shell(t, `penstock channel apply -f - <<END
channels:
  - name: poisoned
    semantics: at-least-once
    order: none
    types: [valid]
    on_invalid: poison
    emitters: [{name: a, kind: stdout}, {name: b, kind: stdout}, {name: c, kind: stdout}]
END
		echo '{}' | penstock send poisoned --event-type invalid --token-file shop.token
		until [ "$(penstock dlq export | wc -l)" = 3 ]; do sleep 1; done`)

	shell(t, "forward 0 1 2; penstock dlq export --file dead-letters.ndjson")
	require.Equal(t, "3", shell(t, "wc -l < dead-letters.ndjson"))
}

func TestAnUpgradePausesBetweenPodsAndGivesThemARole(t *testing.T) {
	begin(t)
	follow(t, "Upgrade")

	at := func(pod int, path string) time.Time {
		when, err := time.Parse(time.RFC3339, ofPod(t, fmt.Sprint("prod-", pod), path))
		require.NoError(t, err)
		return when
	}

	for pod := range 2 { // a new pod is created when the old one has ended
		pause := at(pod, ".metadata.creationTimestamp").Sub(at(pod+1, `.status.conditions[?(@.type=="Ready")].lastTransitionTime`))
		t.Logf("prod-%d ended %s after prod-%d was ready", pod, pause, pod+1)
		require.GreaterOrEqual(t, pause, 30*time.Second)
	}

	require.Equal(t, "prod", ofPod(t, "prod-0", ".spec.serviceAccountName"))
	require.Equal(t, "platform", ofPod(t, "prod-0", ".metadata.labels.team"))
	require.Contains(t, shell(t, "tr '\\0' '\\n' < /proc/"+processOf("prod-0")+"/environ"), "AWS_REGION=eu-west-1")
}

// processOf returns a shell expression for the process id of a node.
func processOf(pod string) string {
	return "$(grep -lsz ^PENSTOCK_NODE_ID=" + pod + "$ /proc/[0-9]*/environ | cut -d/ -f3)"
}

func TestATypoInTheConfigurationReachesNoHealthyPod(t *testing.T) {
	begin(t)
	const typo = "helm -n events upgrade prod deploy/helm/penstock --reuse-values --set config.wal.max_byte=1GiB"
	before := ofPod(t, "prod-2", ".metadata.uid")
	shell(t, "if "+typo+"; then false; fi")
	require.Contains(t, shell(t, "kubectl -n events logs prod-check"), "max_byte")
	require.Equal(t, before+" ", ofPod(t, "prod-2", `.metadata.uid}{" "}{.metadata.deletionTimestamp`)+" ")

	shell(t, typo+` --no-hooks
		until kubectl -n events logs prod-2 2>&1 | grep -q max_byte; do sleep 1; done
		kubectl -n events annotate pod prod-0 --overwrite touched=$RANDOM # the kubelet now updates its files
		sleep 3
		kill -KILL `+processOf("prod-0")+`
		kubectl -n events wait pod/prod-0 --for=jsonpath='{.status.containerStatuses[0].lastState.terminated.exitCode}'=137
		kubectl -n events wait pod/prod-0 --for=condition=Ready --timeout=1m`)
	follow(t, "Roll back")
}

func TestALostVolumeIsReplaced(t *testing.T) {
	begin(t)
	follow(t, "A lost volume")
}

func TestAPodLeavesADeadHost(t *testing.T) {
	begin(t)
	host := ofPod(t, "prod-1", ".spec.nodeName")
	shell(t, "ip link set "+host+" down")
	follow(t, "A dead host")
	require.NotEqual(t, host, ofPod(t, "prod-1", ".spec.nodeName"))
	shell(t, "ip link set "+host+" up; kubectl uncordon "+host)
}

func TestABackupIsRestoredAsPrinted(t *testing.T) {
	begin(t)
	follow(t, "Back up")
	follow(t, "Restore")
}

func TestAClusterIsRecoveredFromOnePod(t *testing.T) {
	begin(t)
	shell(t, `kubectl -n events delete pvc {data,dead-letters}-prod-{1,2} --wait=false
		kubectl -n events delete pod prod-1 prod-2 --grace-period=1
		until kubectl -n events logs prod-2 2>&1 | grep -q cluster; do sleep 1; done
		sleep 35 # the new volumes learn the old cluster's id, once DNS leads the nodes to each other`)
	follow(t, "A lost majority")
	follow(t, "Recover from one pod")
}

// The tunnel hangs, as it does by itself on a busy machine.
func TestTheDrillPassesAlthoughATunnelHangs(t *testing.T) {
	begin(t)
	shell(t, `(until kubectl -n penstock-drill get pod drill-test-ready; do sleep 1; done
		pkill -STOP -f 'port-forward.*pod/drill-[0]' && touch stopped) >/dev/null 2>&1 &`)
	out := follow(t, "The drill")
	t.Log(out)
	require.NotContains(t, out, "NOT PROVEN")
	shell(t, "test -e stopped")
}
