package e2e

import (
	"bytes"
	"context"
	"os/exec"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"penstock/client"
)

// A channel is deleted and created again during penstock tail -f. The command must show the new channel's events,
// or exit with the reason. It must not skip the first new events silently.
func TestTailFollowNoticesARecreatedChannel(t *testing.T) {
	t.Parallel()
	g := startGroup(t, options{Size: 1, Single: true})
	c, ctx := g.client(), context.Background()
	put := func() {
		_, err := c.PutChannel(ctx, "again", channelSpec("again", ""), client.PutOptions{})
		require.NoError(t, err)
	}
	put()
	_, err := c.Send(ctx, "again", batch("old", 0, 1), batchType, client.SendOptions{})
	require.NoError(t, err)
	ended, cancel := context.WithTimeout(ctx, 10*time.Second)
	defer cancel()
	var shown, said bytes.Buffer
	tail := exec.CommandContext(ended, binary, "--addr", g.nodes[0].HTTP, "tail", "-f", "again")
	tail.Stdout, tail.Stderr = &shown, &said
	require.NoError(t, tail.Start())
	time.Sleep(time.Second) // it has shown the old event, and waits
	require.NoError(t, c.DeleteChannel(ctx, "again", client.PutOptions{Discard: true}))
	put()
	_, err = c.Send(ctx, "again", batch("new", 0, 1), batchType, client.SendOptions{})
	require.NoError(t, err)
	err = tail.Wait()
	require.NoError(t, ended.Err(), "tail silently skips the new events: %s", shown.String())
	require.Error(t, err)
	require.Contains(t, shown.String(), "old-0")
	require.Contains(t, said.String(), "deleted")
}
