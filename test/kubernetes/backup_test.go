package kubernetes

import (
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"penstock/internal/testkit/agekey"
	"penstock/internal/testkit/systems"
	"penstock/internal/testkit/testbucket"
	"penstock/internal/tool/drill"
)

func TestOnlyPodsInMaintenanceHoldThePrivateKey(t *testing.T) {
	systems.Only(t)
	require.NotContains(t, fmt.Sprint(render(t, full)), "prod-identity")
	pod := render(t, full, "--set=maintenance=true")["StatefulSet/drill"].at("spec.template.spec")
	require.Equal(t, "prod-identity", pod.named("volumes", "identity").text("secret.secretName"))
	require.NotContains(t, fmt.Sprint(render(t, full)["Pod/drill-test-ready"]), "prod-bucket", "only nodes get the bucket's credentials")
}

// newSecrets makes the Secrets as kubernetes.md does. dir also has admin.token.
func newSecrets(t *testing.T) (s drill.Secrets, dir string) {
	dir = t.TempDir()
	script := exec.Command("bash", "-euc", `"$0" tls init --cluster drill drill-0 drill-1 drill-2; mkdir tokens
		"$0" token new admin --allow admin --allow operator --allow 'consumer:*' --allow 'producer:*' --write admin.token --add tokens/tokens.yaml`, penstock)
	script.Dir = dir
	out, err := script.CombinedOutput()
	require.NoError(t, err, "%s", out)
	read := func(name string) map[string][]byte {
		files := map[string][]byte{}
		paths, _ := filepath.Glob(filepath.Join(dir, name, "*"))
		for _, path := range paths {
			files[filepath.Base(path)], err = os.ReadFile(path)
			require.NoError(t, err)
		}
		return files
	}
	return drill.Secrets{TLS: read("tls"), Tokens: read("tokens")}, dir
}

func TestRenderedChartIsRestoredFromABucketWithKeysFromSecrets(t *testing.T) {
	systems.Only(t)
	t.Parallel()
	ctx, p, key, bucket := t.Context(), newProcesses(t), agekey.New(t), testbucket.InMemory(t)
	p.secrets["bucket"] = map[string][]byte{"AWS_ACCESS_KEY_ID": []byte("id"), "AWS_SECRET_ACCESS_KEY": []byte("secret")}
	p.secrets["identity"] = map[string][]byte{"key.txt": []byte(key.Private)}
	p.values = []string{"--set=secrets.bucket=bucket,secrets.identity=identity,config.wal.max_age=96h", "--set-json", fmt.Sprintf(
		`config.backup={"s3":{"bucket":%q,"region":"us-east-1","endpoint":%q},"log_every":"200ms","encrypt_to":[%q]}`, testbucket.Name, bucket.URL, key.Public)}
	secrets, dir := newSecrets(t)
	client := func(stdin string, args ...string) string {
		t.Helper()
		cmd := p.command(ctx, "drill-0", append(args, "--addr", p.addresses["drill-0:7070"], "--token-file", filepath.Join(dir, "admin.token")))
		cmd.Stdin = strings.NewReader(stdin)
		out, err := cmd.CombinedOutput()
		require.NoError(t, err, "%v: %s", args, out)
		return string(out)
	}
	require.NoError(t, p.Install(ctx, secrets))
	client("", "health", "--ready", "--wait", "2m")
	client(`channels: [{name: orders, semantics: at-least-once, order: none, emitters: [{name: work, kind: queue}]}]`, "channel", "apply", "-f", "-")
	client(`{"mark":"7f3a9c"}`, "send", "orders")

	page, err := os.ReadFile("../../docs/operate/recover.md")
	require.NoError(t, err)
	restore := regexp.MustCompile(`exec prod-0 -- \S+ (restore .*)`).FindStringSubmatch(string(page))[1]
	require.EventuallyWithT(t, func(c *assert.CollectT) {
		fetched, _ := p.command(ctx, "drill-0", []string{"backup", "fetch", "--identity", key.File, "--to", "-"}).Output()
		assert.True(c, strings.Contains(string(fetched), "7f3a9c"))
	}, 2*time.Minute, 200*time.Millisecond, "the event is in the bucket")

	require.NoError(t, p.Maintenance(ctx, true))
	require.NoError(t, p.Wipe(ctx, drill.Nodes...))
	require.ErrorContains(t, p.Exec(ctx, "drill-0", nil, "restore", "--from-bucket"), "encrypted")
	require.NoError(t, p.Exec(ctx, "drill-0", nil, strings.Fields(restore)...))
	require.NoError(t, p.Maintenance(ctx, false))
	require.NoError(t, p.Restart(ctx, "drill-0"))
	client("", "health", "--ready", "--wait", "2m")
	require.Contains(t, client("", "tail", "orders"), "7f3a9c")
}
