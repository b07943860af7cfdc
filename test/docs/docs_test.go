package docs

import (
	"bytes"
	"context"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"syscall"
	"testing"
	"time"

	"penstock/internal/testkit/launch"

	"github.com/stretchr/testify/require"
)

const root = "../.."

// binDir returns a directory in which the binary under test is called penstock.
func binDir(t *testing.T) string {
	t.Helper()
	binary, err := launch.Binary()
	require.NoError(t, err)
	dir := t.TempDir()
	require.NoError(t, os.Symlink(binary, filepath.Join(dir, "penstock")))
	return dir
}

func read(t *testing.T, path string) string {
	t.Helper()
	b, err := os.ReadFile(filepath.Join(root, path))
	require.NoError(t, err)
	return string(b)
}

var block = regexp.MustCompile("(?ms)^```([a-z]*)\n(.*?)^```$")

// blocks returns the fenced blocks of a document that have the given mark. Each bash block gets a last line that checks
// its status, because "set -e" ignores a failure in the middle of a chain of &&.
func blocks(text, mark string) (out []string) {
	check := ""
	if mark == "bash" {
		check = "(exit $?)\n"
	}

	for _, m := range block.FindAllStringSubmatch(text, -1) {
		if m[1] == mark {
			out = append(out, m[2]+check)
		}
	}
	return out
}

// pagePorts is the number of ports, from 7070 on, that a page may use.
const pagePorts = 50

var port = regexp.MustCompile(`\b7(0[7-9]|1[01])\d\b`)

// movePorts shifts the ports that start at 7070 to start at base.
func movePorts(text string, base int) string {
	return port.ReplaceAllStringFunc(text, func(s string) string {
		n, _ := strconv.Atoi(s)
		return strconv.Itoa(base + n - 7070)
	})
}

// bash runs a script with the binary under test in its path, and returns the output. Its child processes end with it.
func bash(t *testing.T, script string, within time.Duration) string {
	t.Helper()
	bin := binDir(t)
	ctx, cancel := context.WithTimeout(context.Background(), within)
	defer cancel()
	cmd := exec.CommandContext(ctx, "bash", "-c", "set -euo pipefail\n"+script)
	cmd.Env = slices.DeleteFunc(os.Environ(), func(kv string) bool { return strings.HasPrefix(kv, "PENSTOCK_") })
	cmd.Env = append(cmd.Env, "PATH="+bin+":"+os.Getenv("PATH"))
	cmd.SysProcAttr = &syscall.SysProcAttr{Setpgid: true, Pdeathsig: syscall.SIGKILL}
	cmd.Cancel = func() error { return syscall.Kill(-cmd.Process.Pid, syscall.SIGKILL) }
	cmd.WaitDelay = time.Second
	var out bytes.Buffer
	cmd.Stdout, cmd.Stderr = &out, &out
	require.NoError(t, cmd.Start())
	t.Cleanup(func() { _ = syscall.Kill(-cmd.Process.Pid, syscall.SIGKILL) })
	err := cmd.Wait()
	require.NoError(t, err, "%s", out.String())
	return out.String()
}

// beyondThePage tries a token's limits, reads the metrics, and adds and removes a node.
const beyondThePage = `
penstock channel delete orders --yes --token-file shop.token || echo "rejected, as it should be"

penstock token new prometheus --allow viewer --write prometheus.token --add tokens.yaml
until curl -sS --fail -o metrics.txt -H "Authorization: Bearer $(cat prometheus.token)" \
  --cacert tls/ca.pem https://127.0.0.1:7070/metrics; do sleep 1; done
grep -E '^penstock_(cluster_voters|cluster_is_leader|emit_attempts_total|fsm_accepted_events_total)' metrics.txt

node n4 7100 &&
  penstock cluster join n4 --voter &&
  penstock cluster status &&
  penstock cluster remove n4 --reason "only to see" &&
  { wait "$(cat n4.pid)" || echo "n4 ended with $?"; }
`

// The page covers three nodes with tokens, a channel, a dead letter and its replay, and the replacement of a node.
func TestThreeNodesRunAsPrinted(t *testing.T) {
	dir := filepath.Join(t.TempDir(), "try")
	first, rest, _ := strings.Cut(read(t, "docs/start/three-nodes.md"), "\n## Replace a node\n")
	script := bashOf(first) + beyondThePage + bashOf(rest)
	require.Contains(t, script, "make build\n")
	script = strings.Replace(script, "make build\nexport PATH=$PWD/bin:$PATH\n", "", 1)
	script = movePorts(strings.ReplaceAll(script, "/tmp/penstock-try", dir), launch.Ports(t, pagePorts))

	before, after, found := strings.Cut(script, "cd / && rm -r")
	require.True(t, found)
	trap := "trap 'tail -n 5 " + dir + "/*.log; kill -9 $(jobs -p)' ERR\n"

	out := bash(t, "set -E\n"+trap+before+"cat billing.log ledger.txt 2>/dev/null || true\ncd / && rm -r"+after, 4*time.Minute)
	t.Log(out)

	for _, want := range []string{
		"rejected, as it should be", "warning: No backup is configured", "Found 1 event.",
		"would_replay", `{"order": 1}`, `{"order": 2}`, "penstock_cluster_voters 3", "n4 ended with 15", "replace  n3  n5  done",
	} {
		require.Contains(t, out, want)
	}
	require.NotContains(t, out, "balanced  no")
	require.NoDirExists(t, dir)
}

// Every "penstock VERB" in a document must be a real command with the flags shown.
func TestEveryDocumentedCommandExists(t *testing.T) {
	bin := binDir(t)
	files, err := filepath.Glob(filepath.Join(root, "docs", "*", "*.md"))
	require.NoError(t, err)
	chapters, err := filepath.Glob(filepath.Join(root, "docs", "internals", "design", "*.md"))
	require.NoError(t, err)
	files = append(files, chapters...)

	seen := map[string]string{}
	help := func(verb string) string {
		if _, ok := seen[verb]; !ok {
			out, _ := exec.Command(filepath.Join(bin, "penstock"), append(strings.Fields(verb), "--help")...).CombinedOutput()
			seen[verb] = string(out)
		}
		return seen[verb]
	}

	for _, file := range append(files, filepath.Join(root, "README.md")) {
		b, err := os.ReadFile(file)
		require.NoError(t, err)
		for call := range strings.SplitSeq(string(b), "penstock ") {
			m := called.FindStringSubmatch(call)
			if m == nil {
				continue
			}
			for _, verb := range alternatives(m[1]) {
				require.Regexp(t, `Usage:\s+penstock `+verb+`\b`, help(verb), "%s: %s", filepath.Base(file), m[0])
				for _, flag := range flags.FindAllString(m[2], -1) {
					require.Contains(t, help(verb), flag, "%s: %s", filepath.Base(file), m[0])
				}
			}
		}
	}

	require.Greater(t, len(seen), 40)
}

// called matches the text after "penstock": one or two verbs, and flags. Alternative subcommands are separated by |.
var (
	called = regexp.MustCompile("^((?:channel|dlq|emitter|cluster|config|token|tls|wal|bench|completion) [a-z][a-z|-]*|(?:dev|server|send|tail|ledger|explain|audit|health|version)\\b)([^`\n;()]*)")
	flags  = regexp.MustCompile(`--[a-z-]+`)
)

func alternatives(verb string) (out []string) {
	group, list, two := strings.Cut(verb, " ")
	if !two {
		return []string{group}
	}
	for one := range strings.SplitSeq(list, "|") {
		out = append(out, group+" "+one)
	}
	return out
}
