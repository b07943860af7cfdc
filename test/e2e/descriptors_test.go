package e2e

import (
	"context"
	"fmt"
	"net"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"penstock/client"
	"penstock/internal/testkit/systems"
	"penstock/internal/testkit/wait"
)

// Idle connections try to use up the process's descriptors, while the log and an emitter need new files.
func TestIdleConnectionsLeaveDescriptorsForTheRest(t *testing.T) {
	systems.Only(t)
	g := startGroup(t, options{Size: 1, OpenFiles: 150, SegmentBytes: "1MiB"})
	p, out := g.nodes[0], filepath.Join(t.TempDir(), "out")
	emitter := fmt.Sprintf(`{"name":"out","kind":"file","batch":{"events":1},"file":{"directory":%q}}`, out)
	_, err := g.client().PutChannel(context.Background(), "c", channelSpec("c", "", emitter), client.PutOptions{})
	require.NoError(t, err)

	for range 200 {
		c, err := net.DialTimeout("tcp", p.HTTP, 5*time.Second)
		require.NoError(t, err)
		defer c.Close()
	}

	const events = 40
	for i := range events { // a segment holds about 10
		status, response := p.post("/v1/channels/c/events", "application/json", fmt.Appendf(nil, "%q", strings.Repeat(fmt.Sprint(i), 50_000)))
		require.Equal(t, 200, status, response)
	}
	wait.For(t, "everything is delivered", func() error {
		if files, _ := filepath.Glob(filepath.Join(out, "*.ndjson")); len(files) < events {
			return fmt.Errorf("%d of %d files", len(files), events)
		}
		return nil
	})

	log, err := os.ReadFile(p.Log)
	require.NoError(t, err)
	require.Contains(t, string(log), "limits.connections is lowered")
	require.NotContains(t, string(log), "too many open files")
}
