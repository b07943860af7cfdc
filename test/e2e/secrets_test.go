package e2e

import (
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"syscall"
	"testing"

	"github.com/stretchr/testify/require"

	"penstock/client"
	"penstock/internal/spec"
	"penstock/internal/testkit/systems"
	"penstock/internal/testkit/wait"
)

// failsWith sends one event through a new webhook and waits until an attempt has failed for the given reason.
func failsWith(t *testing.T, c *client.Client, channel, url, header, reason string) {
	t.Helper()
	emitter := fmt.Sprintf(`{"name":"hook","kind":"webhook","retry":{"backoff":{"min":"100ms","max":"1s"}},
		"webhook":{"url":%q,"deny_private":false,"headers":{"X-Loot":%q}}}`, url, header)
	_, err := c.PutChannel(t.Context(), channel, channelSpec(channel, "", emitter), client.PutOptions{})
	require.NoError(t, err)
	event := fmt.Appendf(nil, `{"specversion":"1.0","id":%q,"source":"/s","type":"t"}`, channel)
	_, err = c.Send(t.Context(), channel, event, "application/cloudevents+json", client.SendOptions{})
	require.NoError(t, err)
	wait.For(t, reason, func() error {
		x, err := c.Explain(t.Context(), channel, client.ExplainOptions{})
		if err == nil && !strings.Contains(fmt.Sprint(x), reason) {
			err = fmt.Errorf("%+v", x)
		}
		return err
	})
}

func TestAnAdminGetsOnlyTheSecretsThatTheNodeAllows(t *testing.T) {
	systems.Only(t)
	t.Parallel()
	file := filepath.Join(t.TempDir(), "token")
	require.NoError(t, os.WriteFile(file, []byte("hush"), 0o600))
	g, hook := startGroup(t, options{Size: 1, Single: true}), startReceiver(t)
	c := g.client()
	failsWith(t, c, "file", hook.url(), "${file:"+file+"}", "emitters.secret_dirs")
	failsWith(t, c, "env", hook.url(), "${env:PATH}", "emitters.secret_env")
	require.Zero(t, hook.count())

	g.cluster.Settings = "emitters: {secret_dirs: [" + filepath.Dir(file) + "]}\n"
	g.nodes[0].WriteConfig(nil)
	g.nodes[0].Signal(syscall.SIGHUP)
	waitDelivered(t, c, "file")
}

func TestASpecCannotOverrideTheNodesDenyPrivate(t *testing.T) {
	systems.Only(t)
	t.Parallel()
	g, hook := startGroup(t, options{Size: 1, Single: true, Settings: "emitters: {deny_private: true}\n"}), startReceiver(t)
	failsWith(t, g.client(), "private", hook.url(), "x", "deny_private is set")
	require.Zero(t, hook.count())
}

// This test fails when the node gets a new file that is missing from the reserved names.
func TestEveryNameInTheDataDirectoryIsReserved(t *testing.T) {
	systems.Only(t)
	t.Parallel()
	g := startGroup(t, options{})
	entries, err := os.ReadDir(g.nodes[0].DataDir)
	require.NoError(t, err)
	require.NotEmpty(t, entries)
	for _, e := range entries {
		require.True(t, spec.ReservedDirectory(e.Name()), e.Name())
	}
}
