package main

import (
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"

	"penstock/cluster/gossip"
)

// Each key is new, has the format for cluster.gossip_keys, and is readable only by its owner. No file is overwritten.
func TestKeygenMakesAKeyForTheNodes(t *testing.T) {
	path := filepath.Join(t.TempDir(), "gossip.key")
	code, out, errs := cli(t, nil, "", "cluster", "keygen", "--write", path)
	require.Zero(t, code, errs)
	written, err := os.ReadFile(path)
	require.NoError(t, err)
	require.NotContains(t, out, strings.TrimSpace(string(written)))
	info, err := os.Stat(path)
	require.NoError(t, err)
	require.Equal(t, os.FileMode(0o600), info.Mode().Perm())

	code, shown, errs := cli(t, nil, "", "cluster", "keygen")
	require.Zero(t, code, errs)
	require.NotEqual(t, shown, string(written))
	for _, text := range []string{shown, string(written)} {
		key, err := gossip.ParseKey(text)
		require.NoError(t, err)
		require.Len(t, key, 32)
	}

	code, _, errs = cli(t, nil, "", "cluster", "keygen", "--write", path)
	require.Equal(t, exitFailed, code)
	require.Contains(t, errs, "exists")
	same, err := os.ReadFile(path)
	require.NoError(t, err)
	require.Equal(t, written, same)
}

// The error names the missing setting and the command that creates a key.
func TestAClusteredNodeWithoutAKeyDoesNotStart(t *testing.T) {
	code, _, errs := cli(t, nil, "", "server", "--id", "n1", "--data-dir", t.TempDir(), "--seeds", "127.0.0.1:7072")
	require.Equal(t, exitFailed, code)
	require.Contains(t, errs, "cluster.gossip_keys")
	require.Contains(t, errs, "penstock cluster keygen")
}
