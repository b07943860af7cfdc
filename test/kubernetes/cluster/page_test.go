package cluster

import (
	"bufio"
	"flag"
	"fmt"
	"io"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"penstock/internal/testkit/systems"
)

// blockLimit bounds one block of the page. The drill is the longest.
const blockLimit = 15 * time.Minute

// user is one shell in which somebody follows the page. Variables and port-forwards outlive a block, as they do for a user.
var user struct {
	dir    string
	in     io.Writer
	lines  chan string
	blocks map[string][]string // by heading
	unused map[string]bool
	events int // acknowledged
	broken bool
}

func TestMain(m *testing.M) {
	code := m.Run()
	if code == 0 && flag.Lookup("test.run").Value.String() == "" && len(user.unused) > 0 {
		fmt.Println("FAIL: no test has used the blocks under these headings:", user.unused)
		code = 1
	}
	os.Exit(code)
}

// begin installs the release as the page says, unless an earlier test has. Afterwards it checks the release.
func begin(t *testing.T) {
	if os.Getenv("PENSTOCK_KUBERNETES") != "1" {
		systems.RunsWith(t, "test-kubernetes")
	}
	require.False(t, user.broken, "an earlier test has left the release in an unknown state")
	user.broken = true
	if user.in == nil {
		readPage(t)
		startShell(t)
		follow(t, "Install")
		shell(t, "kubectl label namespace events pod-security.kubernetes.io/enforce=restricted")
		follow(t, "Connect")
		follow(t, "Send an event")
		user.events++
	}
	t.Cleanup(func() { checkRelease(t) })
}

func checkRelease(t *testing.T) {
	if t.Failed() {
		t.Fatal(shell(t, "kubectl -n events get pods -o wide; for n in 0 1 2; do kubectl -n events logs prod-$n --tail 15 || true; done"))
	}
	shell(t, `forward 0 1 2; penstock health --ready --wait 3m; echo '{}' | penstock send orders --token-file shop.token; penstock ledger`)
	user.events++
	require.Equal(t, fmt.Sprint(user.events), shell(t, "penstock ledger orders -o json | jq '[.. | .accepted? // empty] | max'"))
	user.broken = false
}

var headingOrBlock = regexp.MustCompile("(?ms)^#+ ([^\n]+)$|^```\\w*\n(.*?)^```$")

func readPage(t *testing.T) {
	var page []byte
	for _, name := range []string{"kubernetes.md", "kubernetes-drill.md"} {
		text, err := os.ReadFile("../../../docs/operate/" + name)
		require.NoError(t, err)
		page = append(page, text...)
	}

	user.blocks, user.unused = blocksByHeading(t, string(page)), map[string]bool{}
	for heading := range user.blocks {
		user.unused[heading] = true
	}
}

// blocksByHeading returns the blocks under each heading, in their order.
func blocksByHeading(t *testing.T, page string) map[string][]string {
	found := map[string][]string{}
	heading := ""
	for _, m := range headingOrBlock.FindAllStringSubmatch(page, -1) {
		if m[1] != "" {
			heading = m[1]
			require.NotContains(t, found, heading, "two sections have the same heading")
			continue
		}
		found[heading] = append(found[heading], m[2])
	}
	return found
}

func blocksUnder(t *testing.T, heading string) []string {
	require.Contains(t, user.blocks, heading)
	delete(user.unused, heading)
	return user.blocks[heading]
}

// startShell hides the cluster's DNS, which a user's machine does not have.
func startShell(t *testing.T) {
	user.dir = filepath.Join(filepath.Dir(os.Getenv("KUBECONFIG")), "user")
	require.NoError(t, os.CopyFS(filepath.Join(user.dir, "deploy/helm/penstock"), os.DirFS("../../../deploy/helm/penstock")))
	require.NoError(t, os.WriteFile(filepath.Join(user.dir, "my-values.yaml"), []byte(blocksUnder(t, "Reach AWS by role")[0]), 0o600))
	cmd := exec.Command("unshare", "--mount", "sh", "-c", "mount --bind /dev/null /etc/resolv.conf && exec bash 2>&1")
	cmd.Dir, cmd.Env = user.dir, append(os.Environ(), "PATH="+os.Getenv("PATH")+":"+filepath.Dir(os.Getenv("PENSTOCK_BINARY")))
	in, err := cmd.StdinPipe()
	require.NoError(t, err)
	out, err := cmd.StdoutPipe()
	require.NoError(t, err)
	require.NoError(t, cmd.Start()) // it ends with the cluster
	user.in, user.lines = in, make(chan string, 1024)
	go func() {
		defer close(user.lines)
		for scanner := bufio.NewScanner(out); scanner.Scan(); {
			user.lines <- scanner.Text()
		}
	}()
}

// follow runs the blocks under a heading, as printed.
func follow(t *testing.T, heading string) string {
	t.Helper()
	began := time.Now()
	out := runBlocks(t, blocksUnder(t, heading))
	t.Logf("%s: %s", heading, time.Since(began).Round(time.Second))
	return out
}

// runBlocks runs each block separately, because a chain of && that fails halfway shows only in the block's status.
func runBlocks(t *testing.T, blocks []string) string {
	t.Helper()
	var outputs []string
	for _, block := range blocks {
		outputs = append(outputs, shell(t, block))
	}
	return strings.Join(outputs, "\n")
}

// shell runs commands in the user's shell, and returns their output. The first one that fails ends them, and the test.
func shell(t *testing.T, commands string) string {
	t.Helper()
	const end = "end of commands, status "
	_, err := fmt.Fprintf(user.in, "commands() { trap 'return 1' ERR\n%s\n}\ncommands </dev/null\necho \"\n%s$?\"; trap - ERR\n", commands, end)
	require.NoError(t, err)
	var out strings.Builder
	for limit := time.After(blockLimit); ; {
		select {
		case line, open := <-user.lines:
			require.True(t, open, "the shell has ended:\n%s", &out)
			if status, ended := strings.CutPrefix(line, end); ended {
				require.Equal(t, "0", status, "%s\n%s", commands, &out)
				return strings.TrimSpace(out.String())
			}
			out.WriteString(line + "\n")
		case <-limit:
			panic(fmt.Sprintf("no end after %s:\n%s\n%s", blockLimit, commands, &out)) // the shell is of no more use
		}
	}
}

// ofPod returns a field of a pod of the release.
func ofPod(t *testing.T, pod, path string) string {
	t.Helper()
	return shell(t, fmt.Sprintf("kubectl -n events get pod %s -o jsonpath='{%s}'", pod, path))
}
