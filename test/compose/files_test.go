package compose

import (
	"bytes"
	"encoding/base64"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"strconv"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"go.yaml.in/yaml/v4"

	"penstock/internal/testkit/systems"
)

// composeFile holds the fields of docker-compose.yml that the tests read.
type composeFile struct {
	Services map[string]struct {
		Image           string            `yaml:"image"`
		Profiles        []string          `yaml:"profiles"`
		Restart         string            `yaml:"restart"`
		StopGracePeriod string            `yaml:"stop_grace_period"`
		ReadOnly        bool              `yaml:"read_only"`
		CapDrop         []string          `yaml:"cap_drop"`
		Networks        []string          `yaml:"networks"`
		Environment     map[string]string `yaml:"environment"`
		Ports           []string          `yaml:"ports"`
		Volumes         []string          `yaml:"volumes"`
		SecurityOpt     []string          `yaml:"security_opt"`
		MemLimit        string            `yaml:"mem_limit"`
		Secrets         []any             `yaml:"secrets"`
		Healthcheck     struct {
			Test []string `yaml:"test"`
		} `yaml:"healthcheck"`
	} `yaml:"services"`
	Networks map[string]any `yaml:"networks"`
	Volumes  map[string]any `yaml:"volumes"`
}

func readYAML(t *testing.T, path string, v any) {
	t.Helper()
	b, err := os.ReadFile(filepath.Join(root, path))
	require.NoError(t, err)
	require.NoError(t, yaml.Unmarshal(b, v), path)
}

var nodes = []string{"n1", "n2", "n3"}

// Each node has a name, two volumes, a loopback-only port and a health check by the binary. Its stop timeout exceeds
// its drain time. The test needs no engine.
func TestComposeFileConfiguresEachNodeSafely(t *testing.T) {
	var f composeFile
	readYAML(t, "docker-compose.yml", &f)
	var config struct {
		Drain   string
		TLS     struct{ Raft, Gossip string }
		Cluster struct{ Seeds []string }
	}
	readYAML(t, "deploy/compose/penstock.yaml", &config)
	drain, err := time.ParseDuration(config.Drain)
	require.NoError(t, err)

	mounted := map[string]string{}
	for _, name := range nodes {
		s, ok := f.Services[name]
		require.True(t, ok, name)
		require.Equal(t, name, s.Environment["PENSTOCK_NODE_ID"])
		require.Equal(t, name+":7071", s.Environment["PENSTOCK_NODE_ADVERTISE"])
		require.Contains(t, config.Cluster.Seeds, name+":7072")
		require.Empty(t, s.Profiles, "the nodes start without a profile")
		require.Equal(t, "unless-stopped", s.Restart)
		require.Equal(t, []string{"penstock"}, s.Networks)
		var sources []any
		for _, secret := range s.Secrets {
			mount := secret.(map[string]any)
			require.Regexp(t, "^/etc/penstock/", mount["target"], "an operator may open /run/secrets to channels")
			sources = append(sources, mount["source"])
		}
		require.Equal(t, []any{"tokens", "gossip_key", "ca", name + "_cert", name + "_key"}, sources)
		require.Subset(t, s.Healthcheck.Test, []string{"CMD", "/usr/local/bin/penstock", "health"}, "in exec form: there is no shell")
		grace, err := time.ParseDuration(s.StopGracePeriod)
		require.NoError(t, err)
		require.Greater(t, grace, drain, "Compose must not kill a node that drains")
		for _, dir := range []string{"/var/lib/penstock", "/var/lib/penstock-dlq"} {
			volume := volumeAt(s.Volumes, dir)
			require.Contains(t, f.Volumes, volume, "%s of %s is no named volume", dir, name)
			require.Empty(t, mounted[volume], "%s is shared with %s", volume, mounted[volume])
			mounted[volume] = name + dir
		}
	}
	require.Equal(t, []any{"viewer"}, f.Services["prometheus"].Secrets)
	require.Equal(t, "require", config.TLS.Raft)
	require.Equal(t, "require", config.TLS.Gossip)
	for name, s := range f.Services {
		require.True(t, s.ReadOnly, name)
		require.Equal(t, []string{"ALL"}, s.CapDrop, name)
		require.Equal(t, []string{"no-new-privileges:true"}, s.SecurityOpt, name)
		require.NotEmpty(t, s.MemLimit, name)
		for _, p := range s.Ports {
			require.True(t, strings.HasPrefix(p, "127.0.0.1:"), "%s publishes %s beyond loopback", name, p)
		}
	}
	require.Equal(t, []string{"metrics"}, f.Services["prometheus"].Profiles, "Prometheus only starts when it is asked for")
}

func volumeAt(mounts []string, dir string) string {
	for _, m := range mounts {
		if source, target, _ := strings.Cut(m, ":"); target == dir {
			return source
		}
	}
	return ""
}

// The table holds no plain token. A second run changes nothing, and a failed run leaves no tokens.
func TestTokensOfComposeAreMadeOnce(t *testing.T) {
	dir := filepath.Join(t.TempDir(), "secrets")
	script := []string{filepath.Join(root, "deploy/compose/make-tokens.sh"), dir, penstock(t)}
	require.NoError(t, quiet(nil, script...))
	table, err := os.ReadFile(filepath.Join(dir, "tokens.yaml"))
	require.NoError(t, err)
	require.Equal(t, 3, strings.Count(string(table), "hash: sha256:"), "%s", table)
	for _, name := range []string{"admin", "producer", "viewer"} {
		token, err := os.ReadFile(filepath.Join(dir, name+".token"))
		require.NoError(t, err)
		require.NotContains(t, string(table), strings.TrimSpace(string(token)))
	}
	key, err := os.ReadFile(filepath.Join(dir, "gossip.key"))
	require.NoError(t, err)
	raw, err := base64.StdEncoding.DecodeString(strings.TrimSpace(string(key)))
	require.NoError(t, err)
	require.Len(t, raw, 32)
	require.NoError(t, quiet(nil, script...))
	same, err := os.ReadFile(filepath.Join(dir, "gossip.key"))
	require.NoError(t, err)
	require.Equal(t, key, same)
	again, err := os.ReadFile(filepath.Join(dir, "tokens.yaml"))
	require.NoError(t, err)
	require.Equal(t, table, again)

	other := filepath.Join(t.TempDir(), "other")
	require.Error(t, quiet(nil, script[0], other, "/bin/false"))
	require.NoFileExists(t, filepath.Join(other, "tokens.yaml"))
}

// TestNodeConfigurationOfComposeIsAccepted asks the product itself, for each node with its environment.
func TestNodeConfigurationOfComposeIsAccepted(t *testing.T) {
	var f composeFile
	readYAML(t, "docker-compose.yml", &f)

	binary, secrets := penstock(t), filepath.Join(t.TempDir(), "secrets")
	require.NoError(t, quiet(nil, filepath.Join(root, "deploy/compose/make-tokens.sh"), secrets, binary))
	tokens, err := os.ReadFile(filepath.Join(secrets, "tokens.yaml"))
	require.NoError(t, err)
	require.NoError(t, os.WriteFile(filepath.Join(secrets, "tokens.yaml"), bytes.ReplaceAll(tokens, []byte("/etc/penstock"), []byte(secrets)), 0o600))

	for _, name := range nodes {
		cmd := exec.Command(binary, "config", "check", filepath.Join(root, "deploy/compose/penstock.yaml"))
		cmd.Env = append(os.Environ(), "PENSTOCK_AUTH_TOKENS=${file:"+filepath.Join(secrets, "tokens.yaml")+"}", // where the host has them
			"PENSTOCK_CLUSTER_GOSSIP_KEYS=${file:"+filepath.Join(secrets, "gossip.key")+"}",
			"PENSTOCK_TLS_CA="+filepath.Join(secrets, "tls", "ca.pem"),
			"PENSTOCK_TLS_CERT="+filepath.Join(secrets, "tls", name+".pem"),
			"PENSTOCK_TLS_KEY="+filepath.Join(secrets, "tls", name+".key"))
		for k, v := range f.Services[name].Environment {
			if k == "PENSTOCK_NODE_ADVERTISE" {
				v = "127.0.0.1:7071" // the name resolves on the network of the project only
			}
			cmd.Env = append(cmd.Env, k+"="+v)
		}

		out, err := cmd.CombinedOutput()
		require.NoError(t, err, "%s: %s", name, out)
	}
}

// systemd restarts the node after every failure except a wrong directory, a newer format or removal. Both volumes are
// writable, and a drain has enough time.
func TestSystemdUnitRestartsOnlyAfterRecoverableExits(t *testing.T) {
	b, err := os.ReadFile(filepath.Join(root, "deploy/systemd/penstock.service"))
	require.NoError(t, err)
	unit := map[string]string{}
	for line := range strings.Lines(string(b)) {
		if key, value, ok := strings.Cut(strings.TrimSpace(line), "="); ok && !strings.HasPrefix(key, "#") {
			unit[key] = value
		}
	}

	const wrongDirectory, newerFormat, removed = "11", "13", "15" // exit codes
	require.Equal(t, "on-failure", unit["Restart"])
	require.Equal(t, []string{wrongDirectory, newerFormat, removed}, strings.Fields(unit["RestartPreventExitStatus"]))
	require.Equal(t, "notify", unit["Type"])
	require.Equal(t, "0", unit["StartLimitIntervalSec"], "DNS may come up long after the node")
	require.Equal(t, "SIGPIPE", unit["RestartForceExitStatus"])
	require.Equal(t, []string{"penstock", "penstock-dlq"}, strings.Fields(unit["StateDirectory"]))

	for _, key := range []string{"WatchdogSec", "TimeoutStopSec"} {
		seconds, err := strconv.Atoi(unit[key])
		require.NoError(t, err, key)
		require.Greater(t, seconds, 30, key)
	}
}

// TestComposeAcceptsTheFile asks Compose itself, with every profile on. It needs no engine.
func TestComposeAcceptsTheFile(t *testing.T) {
	systems.Only(t)
	found, err := installedCompose()
	if err != nil {
		t.Skipf("the other tests have read the file: %v", err)
	}
	for _, words := range found {
		require.NoError(t, quiet(nil, append(words, "-f", filepath.Join(root, "docker-compose.yml"), "--profile", "metrics", "config", "-q")...))
	}
}

// The targets are the nodes, the rules are there, and promtool finds nothing wrong.
func TestPrometheusAcceptsItsConfiguration(t *testing.T) {
	systems.Only(t)
	var f struct {
		RuleFiles     []string `yaml:"rule_files"`
		ScrapeConfigs []struct {
			StaticConfigs []struct{ Targets []string } `yaml:"static_configs"`
		} `yaml:"scrape_configs"`
	}
	readYAML(t, "deploy/compose/prometheus.yml", &f)

	require.Len(t, f.RuleFiles, 1)
	require.FileExists(t, filepath.Join(root, "deploy/compose", f.RuleFiles[0]))
	require.Len(t, f.ScrapeConfigs, 1)
	for i, name := range nodes {
		require.Equal(t, fmt.Sprintf("%s:7070", name), f.ScrapeConfigs[0].StaticConfigs[0].Targets[i])
	}

	tool := os.Getenv("PROMTOOL")
	if local, _ := filepath.Abs(root + "/bin/promtool"); tool == "" {
		if _, err := os.Stat(local); err == nil {
			tool = local
		}
	}
	if tool == "" {
		t.Skip("no promtool; make test-systems downloads it")
	}

	// A separate test covers the rules. The token's path exists only in containers.
	require.NoError(t, quiet(nil, tool, "check", "config", "--syntax-only", filepath.Join(root, "deploy/compose/prometheus.yml")))
}
