package openapi

import (
	"os"
	"path/filepath"
	"testing"

	"github.com/stretchr/testify/require"

	"penstock/internal/testkit/systems"
)

// Both programs in testdata create a channel, send five events, read them in pages of two, explain the first, and
// replay its dead letter.
const story = `accepted 5
page order-0 order-1
page order-2 order-3
page order-4
order-0 is dead after 422
replay: delivered
404 urn:penstock:problem:no-such-channel
`

func TestAClientFromOapiCodegenSendsReadsExplainsAndReplays(t *testing.T) {
	systems.Only(t)
	systems.OnlyInAll(t)
	t.Parallel()
	n := startNode(t, "")
	n.write("openapi.yaml", n.call("GET", "/openapi.yaml", ""))
	require.NoError(t, os.CopyFS(n.dir, os.DirFS("testdata/go")))
	require.Empty(t, n.run(installed(t, "oapi-codegen"), "-generate", "types,client", "-package", "main", "-o", "generated.go", "openapi.yaml"))
	n.run("go", "build", "-o", "story")
	require.Equal(t, story, n.run("./story"))
}

func TestAClientFromOpenAPIPythonClientSendsReadsExplainsAndReplays(t *testing.T) {
	systems.Only(t)
	t.Parallel()
	n := startNode(t, "")
	bin := filepath.Dir(installed(t, "servers/openapi-python-client/bin/openapi-python-client"))
	config := n.write("generator.yaml", "post_hooks: []\n") // they only format
	n.run(bin+"/openapi-python-client", "generate", "--url", n.url+"/openapi.yaml", "--meta", "none", "--config", config)
	require.NoError(t, os.CopyFS(n.dir, os.DirFS("testdata/python")))
	require.Equal(t, story, n.run(bin+"/python", "story.py"))
}
