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

// TestAFollowerIsToldOfAChannelMadeAnew: R12. penstock tail -f of a channel that is deleted and made anew shows the events of the new one, or ends and says why; it
// does not go on in silence behind the first of them.
func TestAFollowerIsToldOfAChannelMadeAnew(t *testing.T) {
	t.Parallel()
	g := startGroup(t, options{nodes: 1, single: true})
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
	tail := exec.CommandContext(ended, binary, "--addr", g.nodes[0].http, "tail", "-f", "again")
	tail.Stdout, tail.Stderr = &shown, &said
	require.NoError(t, tail.Start())
	time.Sleep(time.Second) // it has shown the old event, and waits
	require.NoError(t, c.DeleteChannel(ctx, "again", client.PutOptions{Discard: true}))
	put()
	_, err = c.Send(ctx, "again", batch("new", 0, 1), batchType, client.SendOptions{})
	require.NoError(t, err)
	err = tail.Wait()
	require.NoError(t, ended.Err(), "it goes on in silence: %s", shown.String())
	require.Error(t, err)
	require.Contains(t, shown.String(), "old-0")
	require.Contains(t, said.String(), "deleted")
}
