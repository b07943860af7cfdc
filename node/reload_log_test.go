package node

import (
	"bytes"
	"log/slog"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"

	"penstock/node/access"
)

func TestATokenFileThatBreaksAndComesBackIsLoggedOnceEachTime(t *testing.T) {
	hash, err := access.Hash(access.NewToken())
	require.NoError(t, err)
	valid := "tokens: [{name: shop, hash: '" + hash + "', allow: [viewer]}]\n"
	path := filepath.Join(t.TempDir(), "tokens.yaml")
	require.NoError(t, os.WriteFile(path, []byte(valid), 0o600))
	authorizer, err := access.Open(access.Config{Tokens: "${file:" + path + "}"})
	require.NoError(t, err)

	var log bytes.Buffer
	n := &Node{access: authorizer, tls: new(tlsPorts), log: slog.New(slog.NewTextHandler(&log, nil))}
	for _, step := range []struct{ content, logged string }{{"", "cannot reload tokens"}, {valid, "tokens reloaded"}} {
		log.Reset()
		require.NoError(t, os.WriteFile(path, []byte(step.content), 0o600))
		for range 3 {
			n.refreshCredentials()
		}

		require.Contains(t, log.String(), step.logged)
		require.Equal(t, 1, strings.Count(log.String(), "\n"))
	}
}
