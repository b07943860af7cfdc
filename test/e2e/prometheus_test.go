package e2e

import (
	"context"
	"encoding/json"
	"fmt"
	"net/http"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"penstock/client"
	"penstock/client/apitype"
	"penstock/internal/testkit/launch"
	"penstock/internal/testkit/systems"
	"penstock/internal/testkit/testbucket"
	"penstock/internal/testkit/wait"
)

// prometheus is Debian's: on the path, in PROMETHEUS, or in bin (make bin/prometheus).
func prometheus(t *testing.T) string {
	if p := os.Getenv("PROMETHEUS"); p != "" {
		return p
	}
	if p, err := exec.LookPath("prometheus"); err == nil {
		return p
	}
	local, err := filepath.Abs("../../bin/prometheus")
	require.NoError(t, err)
	if _, err := os.Stat(local); err != nil {
		t.Skip("no prometheus; make test-systems downloads it")
	}
	return local
}

// onlyInTrouble exists only while a node misses its deadline for erasure. The tests of erasure read it through its finding.
const onlyInTrouble = "penstock_retention_erasure_overdue_seconds"

// A real Prometheus with a viewer's token scrapes a node that has delivered, dead-lettered and replayed events. It must
// find each metric of docs/reference/metrics.md with the documented type, and have data for each query of the dashboard.
func TestAPrometheusScrapesEachDocumentedMetric(t *testing.T) {
	systems.Only(t)
	t.Parallel()
	binary, upstream := prometheus(t), t.TempDir()
	g, k := startGuarded(t, options{Size: 1, Single: true, Env: append(counterEnv(t), "PENSTOCK_SECRET_IN=whsec_a-secret-that-the-sender-lacks"), Settings: tlsSection(newPKI(t), "accept")}, oneOfEach)
	p, c, ctx := g.nodes[0], g.client(), context.Background()
	rejected := webhookEmitter("hook", "http://127.0.0.1:1/", `"retry":{"max_attempts":1},"filter":"event.id != ''"`)
	_, err := c.PutChannel(ctx, "orders", channelSpec("orders", "", fileEmitter("files", "out", ""), rejected, `{"name":"jobs","kind":"queue"}`), client.PutOptions{})
	require.NoError(t, err)
	_, err = c.Send(ctx, "orders", batch("w", 0, 1), batchType, client.SendOptions{})
	require.NoError(t, err)
	var letters []apitype.DeadLetter
	wait.For(t, "a dead letter", func() error {
		letters, err = c.DeadLetters(ctx, client.DeadLetterFilter{})
		if err == nil && len(letters) == 0 {
			err = fmt.Errorf("none yet")
		}
		return err
	})
	_, err = c.Replay(ctx, apitype.ActionRequest{IDs: []string{letters[0].ID}})
	require.NoError(t, err)
	_, err = c.PutChannel(ctx, "numbers", channelSpec("numbers", counterSource(upstream)), client.PutOptions{})
	require.NoError(t, err)
	_, err = c.PutChannel(ctx, "stripe", channelSpec("stripe", `"inbound":{"scheme":"stripe","secrets":["${env:PENSTOCK_SECRET_IN}"]}`), client.PutOptions{})
	require.NoError(t, err)

	onS3 := startGroup(t, onBucket(testbucket.InMemory(t))).nodes[0]
	withBackups := startGroup(t, options{Size: 1, Env: testbucket.Env, Settings: backupTo(testbucket.InMemory(t), "")})
	withBackups.add("copy").Start()
	withBackups.run(0, "", "cluster", "join", "copy")

	dir, addr := t.TempDir(), launch.FreeAddr(t)
	require.NoError(t, os.WriteFile(filepath.Join(dir, "token"), []byte(k.tokens["viewer"]), 0o600))
	require.NoError(t, os.WriteFile(filepath.Join(dir, "prometheus.yml"), fmt.Appendf(nil,
		"global: {scrape_interval: 1s}\nscrape_configs:\n  - job_name: penstock\n    authorization: {credentials_file: %s/token}\n    static_configs: [{targets: [%q, %q, %q]}]\n",
		dir, p.HTTP, onS3.HTTP, withBackups.nodes[0].HTTP), 0o600))
	log, err := os.Create(filepath.Join(dir, "log"))
	require.NoError(t, err)
	defer log.Close()
	cmd := exec.Command(binary, "--config.file", filepath.Join(dir, "prometheus.yml"), "--storage.tsdb.path", filepath.Join(dir, "data"), "--web.listen-address", addr)
	cmd.Stdout, cmd.Stderr = log, log
	cmd.SysProcAttr = launch.DiesWithParent()
	require.NoError(t, cmd.Start())
	t.Cleanup(func() { _ = cmd.Process.Kill(); _ = cmd.Wait() })

	text, err := os.ReadFile("../../docs/reference/metrics.md")
	require.NoError(t, err)
	documented := regexp.MustCompile("(?m)^\\| `(penstock_\\w+)` \\| (\\w+) \\|").FindAllStringSubmatch(string(text), -1)
	require.Greater(t, len(documented), 50)
	wait.For(t, "every metric of the document is scraped with its type", func() error {
		found, err := scraped(addr)
		if err != nil {
			return err
		}
		var missing []string
		for _, m := range documented {
			if found[m[1]] != m[2] && m[1] != onlyInTrouble {
				missing = append(missing, fmt.Sprintf("%s is %q, documented %q", m[1], found[m[1]], m[2]))
			}
		}
		if len(missing) > 0 {
			return fmt.Errorf("%s", strings.Join(missing, "\n"))
		}
		return nil
	})

	sent := 1
	requireDashboardData(t, addr, func() error {
		unsigned, err := http.Post("http://"+p.HTTP+"/v1/channels/stripe/inbound", "application/json", strings.NewReader("{}"))
		if err != nil {
			return err
		}
		unsigned.Body.Close()

		_, err = c.Send(ctx, "orders", batch("w", sent, 1), batchType, client.SendOptions{})
		sent++
		return err
	})
}

// scraped returns the metric types that Prometheus has seen on its targets.
func scraped(addr string) (map[string]string, error) {
	resp, err := (&http.Client{Timeout: 10 * time.Second}).Get("http://" + addr + "/api/v1/targets/metadata?limit=10000")
	if err != nil {
		return nil, err
	}
	defer resp.Body.Close()
	var response struct {
		Data []struct{ Metric, Type string }
	}
	if err := json.NewDecoder(resp.Body).Decode(&response); err != nil {
		return nil, err
	}
	out := map[string]string{}
	for _, m := range response.Data {
		out[m.Metric] = m.Type
	}
	return out, nil
}
