package e2e

import (
	"bufio"
	"bytes"
	"context"
	"io"
	"os/exec"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"penstock/client"
	"penstock/client/apitype"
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
	ended, cancel := context.WithTimeout(ctx, time.Minute)
	defer cancel()
	var said bytes.Buffer
	tail := exec.CommandContext(ended, binary, "--addr", g.nodes[0].HTTP, "tail", "-f", "-n", "2", "again")
	tail.Stderr = &said
	stdout, err := tail.StdoutPipe()
	require.NoError(t, err)
	require.NoError(t, tail.Start())
	shown := bufio.NewReader(stdout)
	first, err := shown.ReadString('\n')
	require.NoError(t, err)
	require.Contains(t, first, "old-0")

	require.NoError(t, errorOf(c.DeleteChannel(ctx, "again", client.DeleteOptions{Discard: true})))
	put()
	_, err = c.Send(ctx, "again", batch("new", 0, 1), batchType, client.SendOptions{})
	require.NoError(t, err)

	rest, err := io.ReadAll(shown)
	require.NoError(t, err)
	err = tail.Wait()
	require.NoError(t, ended.Err(), "tail silently skips the new events: %s", rest)

	// If the channel was deleted and created between two polls, tail simply continues with the new one.
	if err == nil {
		require.Contains(t, string(rest), "new-0")
		return
	}
	require.Contains(t, said.String(), apitype.KindNoSuchChannel)
}

// errorOf drops the result of a call.
func errorOf[T any](_ T, err error) error { return err }
