package kubernetes

import (
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"penstock/internal/testkit/systems"
	"penstock/internal/tool/drill"
	driver "penstock/internal/tool/drill/kubernetes"
)

const (
	allPods   = "drill-0 drill-1 drill-2"
	allClaims = "data-drill-0 data-drill-1 data-drill-2 dead-letters-drill-0 dead-letters-drill-1 dead-letters-drill-2"
)

// The release is managed by the drill's own code, so this also tests its helm and kubectl commands.
func TestAgainstARealAPIServer(t *testing.T) {
	systems.Only(t)
	startControlPlane(t)
	release := openRelease(t)
	for _, step := range []struct {
		name string
		run  func(*testing.T, *driver.Release)
	}{
		{"strict server-side apply", checkStrictApply},
		{"documented installation", checkDocument},
		{"pods and claims", checkInstall},
		{"disruption budget", checkBudget},
		{"upgrade one pod at a time", checkUpgrade},
		{"deleted claims are replaced", checkWipe},
		{"helm test", checkHelmTest},
	} {
		require.True(t, t.Run(step.name, func(t *testing.T) { step.run(t, release) }))
	}
	require.NoError(t, release.Remove(t.Context()))
	awaitOutput(t, "Terminating", "get", "namespace", "new", "--output=jsonpath={.status.phase}")
}

func openRelease(t *testing.T) *driver.Release {
	cfg := drillConfig
	cfg.Chart, cfg.Wait, cfg.PullSecret = os.DirFS(filepath.Dir(chart)), 3*time.Minute, []byte(`{"auths":{}}`)
	release, err := driver.Open(t.Context(), cfg)
	require.NoError(t, err)
	t.Cleanup(release.Close)
	return release
}

// checkStrictApply also holds every pod to the Pod Security Standard "restricted".
func checkStrictApply(t *testing.T, _ *driver.Release) {
	run(t, "kubectl", "create", "--filename=testdata/servicemonitor-crd.yaml")
	awaitOutput(t, "", each("servicemonitors", "metadata.name")...)
	run(t, "kubectl", "create", "namespace", "strict")
	run(t, "kubectl", "label", "namespace", "strict", "pod-security.kubernetes.io/warn=restricted")
	apply := []string{"apply", "--server-side", "--dry-run=server", "--validate=strict", "--warnings-as-errors", "--filename=-"}
	for _, flags := range variants {
		manifests := run(t, "helm", append([]string{"template", "prod", chart, "--namespace=strict"}, flags...)...)
		_, err := try(manifests, "kubectl", apply...)
		require.NoError(t, err, flags)
		_, err = try(misspell(manifests), "kubectl", apply...)
		require.ErrorContains(t, err, "readynessProbe")
	}
	asRoot := run(t, "helm", "template", "prod", chart, "--namespace=strict", minimal, "--set=podSecurityContext.runAsUser=0")
	_, err := try(asRoot, "kubectl", apply...)
	require.ErrorContains(t, err, "would violate PodSecurity")
}

func checkDocument(t *testing.T, _ *driver.Release) {
	page, err := os.ReadFile("../../docs/operate/kubernetes.md")
	require.NoError(t, err)
	_, commands, _ := strings.Cut(string(page), "```bash\n")
	commands, _, _ = strings.Cut(commands, "```")
	shell := exec.Command("bash", "-ec", `penstock() { "$0" "$@"; }; `+commands, penstock)
	shell.Dir = t.TempDir()
	require.NoError(t, os.CopyFS(filepath.Join(shell.Dir, "deploy/helm/penstock"), os.DirFS(chart)))
	out, err := shell.CombinedOutput()
	require.NoError(t, err, "%s", out)
	awaitOutput(t, "prod-0 prod-1 prod-2", append(each("pods", "metadata.name"), "--namespace=events")...)
	awaitOutput(t, "ca.pem gossip.key prod-0.key prod-0.pem prod-1.key prod-1.pem prod-2.key prod-2.pem ",
		"get", "secret", "prod-tls", "--namespace=events", "--template={{range $name, $_ := .data}}{{$name}} {{end}}")
}

func checkInstall(t *testing.T, release *driver.Release) {
	require.NoError(t, release.Install(t.Context(), drill.Secrets{TLS: map[string][]byte{"ca.pem": []byte("CA")}}))
	awaitOutput(t, "CA", "get", "secret", "tls", `--template={{index .data "ca.pem" | base64decode}}`)
	awaitOutput(t, allPods, each("pods", "metadata.name")...)
	awaitOutput(t, allClaims, each("pvc", "metadata.name")...)
	awaitOutput(t, "fast fast fast cheap cheap cheap", each("pvc", "spec.storageClassName")...)
	for _, pod := range parse(t, run(t, "kubectl", "get", "pods", "--output=yaml")).list("items") {
		for _, volume := range []string{"data", "dead-letters"} {
			claim := pod.named("spec.volumes", volume).text("persistentVolumeClaim.claimName")
			require.Equal(t, volume+"-"+pod.text("metadata.name"), claim)
		}
	}
	require.ErrorContains(t, openRelease(t).Install(t.Context(), drill.Secrets{}), "already exists")
	// Without a kubelet, these two show only that kubectl accepts the arguments and finds the pod.
	_, err := release.Address(t.Context(), "drill-0")
	require.ErrorContains(t, err, "pod is not running")
	require.ErrorContains(t, release.Exec(t.Context(), "drill-0", nil, "version"), "does not have a host assigned")
}

func checkBudget(t *testing.T, _ *driver.Release) {
	budget := []string{"get", "pdb", "drill", "--template={{.status.currentHealthy}} ready, {{.status.disruptionsAllowed}} may go"}
	setReady(t, "drill-0")
	setReady(t, "drill-1")
	awaitOutput(t, "2 ready, 0 may go", budget...)
	setReady(t, "drill-2")
	awaitOutput(t, "3 ready, 1 may go", budget...)
}

func checkUpgrade(t *testing.T, release *driver.Release) {
	claims, commands := uids(t, "pvc"), each("pods", "spec.containers[0].args[0]")
	require.NoError(t, release.Maintenance(t.Context(), true))
	for i, want := range []string{"server server idle", "server idle idle", "idle idle idle"} {
		awaitOutput(t, want, commands...)
		time.Sleep(2 * time.Second) // gives the controller time to go on too early
		require.Equal(t, want, run(t, "kubectl", commands...))
		setReady(t, drill.Nodes[2-i])
	}
	require.Equal(t, claims, uids(t, "pvc"))
}

func checkWipe(t *testing.T, release *driver.Release) {
	schedule(t, "drill-1") // only a scheduled pod delays the deletion of its claims
	before, done := uids(t, "pvc"), make(chan error, 1)
	go func() { done <- release.Wipe(t.Context(), "drill-1") }()
	confirmDeletion(t, "drill-1")
	require.NoError(t, <-done)
	awaitOutput(t, "", each("pvc", "metadata.deletionTimestamp")...)
	awaitOutput(t, allClaims, each("pvc", "metadata.name")...)
	awaitOutput(t, allPods, each("pods", "metadata.name")...)
	for i, uid := range uids(t, "pvc") {
		require.Equal(t, i%3 == 1, uid != before[i], "only the claims of drill-1 are new")
	}
}

func checkHelmTest(t *testing.T, release *driver.Release) {
	done := make(chan error, 1)
	go func() { done <- release.Test(t.Context()) }()
	for _, name := range []string{"ready", "ledger", "fsync"} {
		setStatus(t, "drill-test-"+name, `{"phase":"Succeeded"}`)
	}
	require.NoError(t, <-done)
	awaitOutput(t, "fast", "get", "pvc", "drill-test-fsync-probe", "--output=jsonpath={.spec.storageClassName}")
}
