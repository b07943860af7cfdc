package main

import (
	"os"
	"path/filepath"
	"testing"

	"github.com/stretchr/testify/require"
)

func TestSecretNewMakesRandomSecretsAndOverwritesNone(t *testing.T) {
	const form = `^whsec_[A-Za-z0-9+/]{43}=\n$`
	_, printed, _ := cli(t, nil, "", "secret", "new")
	require.Regexp(t, form, printed)

	path := filepath.Join(t.TempDir(), "billing")
	code, out, errs := cli(t, nil, "", "secret", "new", "--write", path)
	require.Zero(t, code, errs)
	require.NotContains(t, out, "whsec_")
	written, err := os.ReadFile(path)
	require.NoError(t, err)
	require.Regexp(t, form, string(written))
	require.NotEqual(t, printed, string(written))

	code, _, _ = cli(t, nil, "", "secret", "new", "--write", path)
	require.Equal(t, exitFailed, code)
}
