package openapi

import (
	"context"
	"crypto/sha256"
	"errors"
	"fmt"
	"io"
	"net/http"
	"net/http/httptest"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"sync"
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"penstock/client"
	"penstock/internal/testkit/testcluster"
	"penstock/plugin"
	"penstock/plugin/pluginv1"
)

const token = "pst_the-token-of-root-in-this-test-0123456789"

func TestMain(m *testing.M) {
	if os.Getenv(pluginv1.CookieKey) != "" {
		plugin.Serve(map[string]plugin.Connector{"gap": {Source: gap{}}})
		return
	}
	m.Run()
}

// gap is a source that always stops at a gap.
type gap struct{}

func (gap) Describe(*plugin.Instance) (*plugin.Description, error)    { return &plugin.Description{}, nil }
func (gap) Check(context.Context, *plugin.Instance) []*plugin.Finding { return nil }
func (gap) Cleanup(context.Context, *plugin.Instance) error           { return nil }

func (gap) Open(context.Context, *plugin.OpenSourceRequest) (plugin.Source, error) {
	return nil, plugin.Gap(errors.New("records are deleted"))
}

// node is a real node with a token. Its destination rejects each event once.
type node struct {
	t           *testing.T
	dir, url    string
	api         *client.Client
	destination string
	cluster     *testcluster.Cluster
}

// startNode adds the top-level sections in more to the configuration.
func startNode(t *testing.T, more string) *node {
	n := &node{t: t, dir: t.TempDir()}
	var seen sync.Map
	destination := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		if _, again := seen.LoadOrStore(r.URL.Path+r.Header.Get("webhook-id"), true); !again {
			http.Error(w, "currency is required", http.StatusUnprocessableEntity)
		}
	}))
	t.Cleanup(destination.Close)
	tokens := n.write("tokens.yaml", fmt.Sprintf(`tokens: [{name: ada, hash: "sha256:%x", allow: [admin, operator, "producer:*", "consumer:*"]}]`,
		sha256.Sum256([]byte(token))))
	self, err := os.Executable()
	require.NoError(t, err)
	more += fmt.Sprintf(`plugins: {executables: ["gap=%s"]}
auth: {tokens: "${file:%s}"}
emitters: {file_dirs: [%q]} # generated specs must write nowhere else
`, self, tokens, t.TempDir())
	n.cluster = testcluster.Start(t, testcluster.Options{
		Name:     "shop",
		Size:     1,
		Settings: more,
		Env:      []string{"PENSTOCK_DEAD_LETTER_SCAN=1h", "PENSTOCK_SECRET_HOOK=" + hookSecret},
		Token:    token,
	})
	server := n.cluster.Nodes[0]
	t.Cleanup(func() { assert.False(t, server.Ended(), "the node has exited") })

	n.url = "http://" + server.HTTP
	n.destination = destination.URL
	n.api = server.Client()
	return n
}

// call requires a success, and returns the response's body.
func (n *node) call(method, path, body string, header ...string) string {
	n.t.Helper()
	status, text := n.request(method, path, body, header...)
	require.Less(n.t, status, 300, "%s %s: %s", method, path, text)
	return text
}

// request returns the response's status and body.
func (n *node) request(method, path, body string, header ...string) (int, string) {
	n.t.Helper()
	r, err := http.NewRequestWithContext(n.t.Context(), method, n.url+path, strings.NewReader(body))
	require.NoError(n.t, err)
	r.Header.Set("Authorization", "Bearer "+token)
	r.Header.Set("Content-Type", "application/json")
	for i := 0; i < len(header); i += 2 {
		r.Header.Set(header[i], header[i+1])
	}
	response, err := http.DefaultClient.Do(r)
	require.NoError(n.t, err)
	defer response.Body.Close()
	text, err := io.ReadAll(response.Body)
	require.NoError(n.t, err)
	return response.StatusCode, string(text)
}

func (n *node) write(name, text string) (path string) {
	path = filepath.Join(n.dir, name)
	require.NoError(n.t, os.WriteFile(path, []byte(text), 0o600))
	return path
}

// run starts a program in the node's directory. Its environment has the node's address and the token.
func (n *node) run(name string, args ...string) string {
	n.t.Helper()
	cmd := exec.CommandContext(n.t.Context(), name, args...)
	cmd.Dir, cmd.Env = n.dir, append(os.Environ(), "URL="+n.url, "TOKEN="+token, "DESTINATION="+n.destination)
	out, err := cmd.CombinedOutput()
	require.NoError(n.t, err, "%s %q\n%s", name, args, out)
	return string(out)
}

// installed returns the path of a program that "make openapi-tools" puts into bin.
func installed(t *testing.T, name string) string {
	path, err := filepath.Abs(filepath.Join("../../bin", name))
	require.NoError(t, err)
	require.FileExists(t, path, "run make openapi-tools")
	return path
}
