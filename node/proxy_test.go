package node

import (
	"bytes"
	"log/slog"
	"testing"

	"github.com/stretchr/testify/require"

	"penstock/node/config"
)

func TestANodeSaysWhetherItUsesTheProxyAndNeverShowsItsPassword(t *testing.T) {
	const address = "http://user:hunter2@egress.example:3128"
	t.Setenv("HTTPS_PROXY", address)
	with := func(proxy string) (*Node, string) {
		var out bytes.Buffer
		n := &Node{cfg: single(t), log: slog.New(slog.NewTextHandler(&out, nil))}
		n.cfg.Emitters = config.Emitters{Proxy: proxy}
		err := n.cfg.Validate()
		if err == nil {
			err = n.openProxy()
		}
		if err != nil {
			out.WriteString(err.Error())
		}
		require.NotContains(t, out.String(), "hunter2")
		return n, out.String()
	}
	n, said := with("")
	require.Nil(t, n.proxy)
	require.Contains(t, said, "set emitters.proxy to ${env:HTTPS_PROXY}")

	n, said = with("${env:HTTPS_PROXY}")
	require.Contains(t, said, "proxy=egress.example:3128")
	require.Contains(t, n.cfg.SecretPolicy().Reserved, "${env:HTTPS_PROXY}", "a channel could send the password away")

	_, said = with(address)
	require.Contains(t, said, "must be a reference")
	_, said = with("${env:NO_SUCH_PROXY}")
	require.Contains(t, said, "emitters.proxy: secret ${env:NO_SUCH_PROXY}: not set")
}
