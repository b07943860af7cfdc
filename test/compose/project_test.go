package compose

import (
	"bytes"
	"context"
	"encoding/json"
	"fmt"
	"math/rand/v2"
	"net"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"penstock/internal/testkit/launch"

	"github.com/stretchr/testify/require"
)

// penstock is the binary under test.
func penstock(t *testing.T) string {
	t.Helper()
	path, err := launch.Binary()
	require.NoError(t, err)
	return path
}

// project is one Compose project of three nodes. Everything it makes carries its name.
type project struct {
	t      *testing.T
	engine *engine
	name   string
	binary string
	addrs  map[string]string // node -> published address
	begun  time.Time
	// secrets is the directory of the tokens. Commands use the admin's token.
	secrets string
}

// step says how far the test is.
func (p *project) step(what string) {
	p.t.Logf("%5.1fs %s", time.Since(p.begun).Seconds(), what)
}

// newProject builds the image as `make image` does, and starts nothing. The cleanup removes everything and checks for
// leftovers.
func newProject(t *testing.T, e *engine) *project {
	t.Helper()
	p := &project{t: t, engine: e, binary: penstock(t), addrs: map[string]string{}, begun: time.Now()}
	p.name = fmt.Sprintf("penstock-test-%d-%04x", os.Getpid(), rand.Uint32()&0xffff)
	for _, n := range nodes {
		p.addrs[n] = launch.FreeAddr(t)
	}
	p.secrets = filepath.Join(t.TempDir(), "secrets")
	require.NoError(t, quiet(nil, filepath.Join(root, "deploy/compose/make-tokens.sh"), p.secrets, p.binary))
	tree := "bin/image-" + p.name
	t.Cleanup(func() { p.remove(filepath.Join(root, tree)) })
	p.must(p.output("make", "-C", root, "image-of-binary", "IMAGE="+p.name, "TREE="+tree, "BINARY="+p.binary, "VERSION=test"))
	return p
}

func (p *project) env() []string {
	env := append(os.Environ(), p.engine.env...)
	env = append(env, "PENSTOCK_IMAGE="+p.name+":test", "COMPOSE_PROJECT_NAME="+p.name, "PENSTOCK_SECRETS="+p.secrets, "PENSTOCK_TOKEN_FILE="+p.token("admin"))
	for _, n := range nodes {
		_, port, _ := net.SplitHostPort(p.addrs[n])
		env = append(env, "PENSTOCK_PORT_"+strings.ToUpper(n)+"="+port, "PENSTOCK_SQS_PORT_"+strings.ToUpper(n)+"=0") // any free one
	}
	return env
}

// token is the file with the token of that name.
func (p *project) token(name string) string { return filepath.Join(p.secrets, name+".token") }

// output runs a program on the project with a bound, and gives its standard output.
func (p *project) output(words ...string) (string, error) { return p.feed("", words...) }

func (p *project) feed(stdin string, words ...string) (string, error) {
	ctx, cancel := context.WithTimeout(context.Background(), 3*time.Minute)
	defer cancel()
	all := p.engine.inside(words)
	cmd := exec.CommandContext(ctx, all[0], all[1:]...)
	cmd.Env = p.env()
	cmd.WaitDelay = time.Second
	var out, errs bytes.Buffer
	cmd.Stdin, cmd.Stdout, cmd.Stderr = strings.NewReader(stdin), &out, &errs
	if err := cmd.Run(); err != nil {
		return out.String(), fmt.Errorf("%s: %w\n%s%s", strings.Join(words, " "), err, last(out.String()), last(errs.String()))
	}
	return out.String(), nil
}

func last(s string) string { return s[max(0, len(s)-2000):] }

func (p *project) must(out string, err error) string {
	p.t.Helper()
	require.NoError(p.t, err)
	return out
}

// compose runs one Compose command of the project.
func (p *project) compose(words ...string) (string, error) {
	return p.output(append(append([]string{}, p.engine.compose...), append([]string{"-f", filepath.Join(root, "docker-compose.yml")}, words...)...)...)
}

func (p *project) docker(words ...string) (string, error) {
	out, err := p.output(append([]string{"docker"}, words...)...)
	return strings.TrimSpace(out), err
}

// run runs a penstock command against the published ports of the named nodes. The default is all nodes.
func (p *project) run(stdin string, at []string, words ...string) (string, error) {
	return p.feed(stdin, append([]string{p.binary, "--addr", p.addr(at...)}, words...)...)
}

func (p *project) addr(at ...string) string {
	if len(at) == 0 {
		at = nodes
	}
	var list []string
	for _, n := range at {
		list = append(list, p.addrs[n])
	}
	return strings.Join(list, ",")
}

// id is the container of a node.
func (p *project) id(node string) string {
	p.t.Helper()
	id := p.must(p.docker("ps", "-aq", "--no-trunc", "--filter", "label=com.docker.compose.project="+p.name, "--filter", "label=com.docker.compose.service="+node))
	require.Len(p.t, id, 64, "container of %s: %q", node, id)
	return id
}

func (p *project) inspect(node, format string) string {
	p.t.Helper()
	return p.must(p.docker("inspect", "--format", format, p.id(node)))
}

func (p *project) waitReady(at ...string) {
	p.t.Helper()
	p.must(p.run("", at, "health", "--ready", "--wait", patience.String(), "--timeout", "5s"))
}

// remove deletes the whole project in any state, and fails the test if something is left.
func (p *project) remove(tree string) {
	if p.t.Failed() {
		for _, n := range nodes {
			if out, err := p.compose("logs", "--tail", "40", n); err == nil {
				p.t.Logf("--- log of %s\n%s", n, out)
			}
		}
	}
	_, err := p.compose("--profile", "metrics", "down", "--volumes", "--timeout", "5")
	require.NoError(p.t, err)
	_, _ = p.docker("image", "rm", "--force", p.name+":test", p.name+":latest")
	require.NoError(p.t, os.RemoveAll(tree))
	label := "label=com.docker.compose.project=" + p.name
	for _, list := range [][]string{
		{"ps", "-aq", "--filter", label}, {"network", "ls", "-q", "--filter", label}, {"volume", "ls", "-q", "--filter", label}, {"images", "-q", p.name},
	} {
		require.Empty(p.t, p.must(p.docker(list...)), "left behind: docker %v", list)
	}
}

// decode parses a command's --output json.
func decode[T any](p *project, out string) T {
	p.t.Helper()
	var v T
	require.NoError(p.t, json.Unmarshal([]byte(out), &v), out)
	return v
}
