package kubernetes

import (
	"crypto/rand"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"strconv"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"penstock/internal/certs"
	"penstock/internal/testkit/launch"
)

const kubeconfig = `apiVersion: v1
kind: Config
current-context: test
contexts: [{name: test, context: {cluster: test, user: test, namespace: new}}]
clusters: [{name: test, cluster: {server: "https://127.0.0.1:%s", certificate-authority: ca.pem}}]
users: [{name: test, user: {token: %s}}]
`

// startControlPlane starts etcd, the API server and some controllers on loopback, and points helm and kubectl at
// them. There is no scheduler and no kubelet.
func startControlPlane(t *testing.T) {
	for _, tool := range []string{"kubectl", "etcd", "kube-apiserver", "kube-controller-manager"} {
		if _, err := os.Stat(filepath.Join(toolDir, tool)); err != nil {
			t.Skip("the chart was not tried against an API server, because " + tool + " is not built; run make test-kubernetes")
		}
	}
	dir, port := t.TempDir(), strconv.Itoa(launch.Ports(t, 1))
	writeCredentials(t, dir, port)
	t.Setenv("KUBECONFIG", filepath.Join(dir, "kubeconfig"))
	t.Setenv("HOME", dir)
	t.Setenv("PATH", toolDir+":"+os.Getenv("PATH"))
	start := func(tool string, args ...string) {
		cmd := exec.Command(filepath.Join(toolDir, tool), args...)
		cmd.Dir = dir
		_, err := background(t, tool, cmd)
		require.NoError(t, err)
	}
	etcd := "http://" + launch.FreeAddr(t)
	start("etcd", "--listen-client-urls="+etcd, "--advertise-client-urls="+etcd,
		"--listen-peer-urls=http://"+launch.FreeAddr(t), "--unsafe-no-fsync", "--log-level=error")
	start("kube-apiserver", "--etcd-servers="+etcd, "--bind-address=127.0.0.1", "--advertise-address=127.0.0.1",
		"--secure-port="+port, "--endpoint-reconciler-type=none", "--service-cluster-ip-range=10.0.0.0/24",
		"--tls-cert-file=api.pem", "--tls-private-key-file=api.key", "--token-auth-file=tokens.csv",
		"--service-account-issuer=https://kubernetes.default.svc", "--service-account-key-file=api.pem",
		"--service-account-signing-key-file=api.key", "--authorization-mode=RBAC", "--disable-admission-plugins=ServiceAccount")
	awaitOutput(t, "ok", "get", "--raw=/readyz")
	start("kube-controller-manager", "--kubeconfig=kubeconfig", "--leader-elect=false", "--secure-port=0",
		"--controllers=statefulset,disruption,pvc-protection,ephemeral-volume")
}

func writeCredentials(t *testing.T, dir, port string) {
	expiry, token := time.Now().Add(time.Hour), rand.Text()
	ca, err := certs.NewAuthority("test", expiry)
	require.NoError(t, err)
	pair, err := ca.Issue(certs.Node, "api", nil, expiry)
	require.NoError(t, err)
	for name, content := range map[string][]byte{
		"ca.pem": ca.Cert, "api.pem": pair.Cert, "api.key": pair.Key,
		"tokens.csv": []byte(token + ",test,test,system:masters\n"),
		"kubeconfig": fmt.Appendf(nil, kubeconfig, port, token),
	} {
		require.NoError(t, os.WriteFile(filepath.Join(dir, name), content, 0o600))
	}
}

// awaitOutput repeats a kubectl command until it prints want.
func awaitOutput(t *testing.T, want string, args ...string) {
	t.Helper()
	require.EventuallyWithT(t, func(c *assert.CollectT) {
		out, err := try("", "kubectl", args...)
		require.NoError(c, err)
		require.Equal(c, want, out)
	}, 2*time.Minute, 300*time.Millisecond)
}

// each returns the arguments of kubectl that print one field of all objects of a kind, sorted by name.
func each(kind, field string) []string {
	return []string{"get", kind, "--output=jsonpath={.items[*]." + field + "}"}
}

func uids(t *testing.T, kind string) []string {
	return strings.Fields(run(t, "kubectl", each(kind, "metadata.uid")...))
}

// The remaining functions play the scheduler and the kubelet.

func schedule(t *testing.T, pod string) {
	binding := `{"apiVersion":"v1","kind":"Binding","metadata":{"name":"` + pod + `"},"target":{"name":"host"}}`
	_, err := try(binding, "kubectl", "create", "--filename=-")
	require.NoError(t, err)
}

func setStatus(t *testing.T, pod, status string) {
	awaitOutput(t, "pod/"+pod+"\n", "patch", "pod", pod, "--subresource=status", "--output=name", `--patch={"status":`+status+"}")
}

func setReady(t *testing.T, pod string) {
	setStatus(t, pod, `{"phase":"Running","conditions":[{"type":"Ready","status":"True","lastTransitionTime":"2020-01-01T00:00:00Z"}]}`)
}

func confirmDeletion(t *testing.T, pod string) {
	run(t, "kubectl", "wait", "pod/"+pod, "--for=jsonpath={.metadata.deletionTimestamp}", "--timeout=2m")
	run(t, "kubectl", "delete", "pod", pod, "--force", "--grace-period=0")
}
