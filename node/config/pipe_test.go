package config_test

import (
	"os"
	"path/filepath"
	"syscall"
	"testing"

	"github.com/stretchr/testify/require"

	"penstock/internal/smallfile"
	"penstock/node/config"
)

func TestAPipeConfiguresAStartButBlocksNoReload(t *testing.T) {
	environ := []string{"PENSTOCK_WAL_STORAGE=disk", "PENSTOCK_NODE_DATA_DIR=" + t.TempDir()}
	pipe := filepath.Join(t.TempDir(), "node.yaml")
	require.NoError(t, syscall.Mkfifo(pipe, 0o600))
	written := make(chan error, 1)
	go func() { written <- os.WriteFile(pipe, []byte("node: {id: piped}\n"), 0o600) }()

	c, err := config.Load(pipe, environ, nil)
	require.NoError(t, err)
	require.NoError(t, <-written)
	require.Equal(t, "piped", c.Node.ID)

	_, err = config.Reload(pipe, environ, nil)
	require.ErrorIs(t, err, smallfile.ErrNotRegular)
}

func TestAnEndlessConfigurationIsRejected(t *testing.T) {
	_, err := config.Load("/dev/zero", nil, nil)
	require.ErrorContains(t, err, "/dev/zero: larger than 1048576 bytes")
}

func TestTheNullDeviceIsAnEmptyConfigurationAtEveryReload(t *testing.T) {
	environ := []string{"PENSTOCK_WAL_STORAGE=disk", "PENSTOCK_NODE_DATA_DIR=" + t.TempDir(), "PENSTOCK_NODE_ID=plain"}

	c, err := config.Reload(os.DevNull, environ, nil)
	require.NoError(t, err)
	require.Equal(t, "plain", c.Node.ID)
}
