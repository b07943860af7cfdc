package main

import (
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"
)

// A container's name resolves only while its node runs.
func TestOfflineCommandsTakeTheFlagsOfServerAndNeedNoDNS(t *testing.T) {
	flags := []string{
		"--id", "n1", "--data-dir", t.TempDir(), "--advertise", "n1.invalid:7071", "--set", "wal.storage=disk", "--set", "wal.segment_bytes=1MiB",
	}
	code, _, errs := cli(t, nil, plainBackup(t), slices.Concat([]string{"restore", "--from", "-"}, flags)...)
	require.Zero(t, code, errs)
	code, out, errs := cli(t, nil, "", slices.Concat([]string{"cluster", "recover", "--yes"}, flags)...)
	require.Zero(t, code, errs)
	require.Contains(t, out, "n1 alone")

	empty := filepath.Join(t.TempDir(), "node.yaml")
	require.NoError(t, os.WriteFile(empty, nil, 0o600))
	_, _, errs = cli(t, nil, "", slices.Concat([]string{"config", "check", empty}, flags)...)
	require.Contains(t, errs, "want a name that resolves")
}

func TestRestoreAndRecoverSayWhetherTheClusterComesUpHeld(t *testing.T) {
	const pin = " --set cluster.max_feature_level=1"
	dir := t.TempDir()
	run := func(command string, want int) string {
		flags := []string{"--id", "n1", "--data-dir", dir, "--set", "wal.storage=disk", "--set", "wal.segment_bytes=1MiB"}
		code, out, errs := cli(t, nil, plainBackup(t), append(strings.Fields(command), flags...)...)
		require.Equal(t, want, code, errs)
		return out + errs
	}

	require.Contains(t, run("restore --from -"+pin, exitFailed), "remove that setting, or pass --no-pause")
	require.Regexp(t, `comes up: +live`, run("restore --from - --no-pause"+pin, 0))

	require.Regexp(t, `comes up: +NOT HELD`, run("cluster recover"+pin, exitFailed))
	require.Contains(t, run("cluster recover --yes"+pin, exitFailed), "remove that setting, or pass --no-pause")
	require.Regexp(t, `comes up: +held`, run("cluster recover", exitFailed))
	require.Regexp(t, "then: .*run `penstock cluster resume`", run("cluster recover --yes", 0))
	require.NotContains(t, run("cluster recover --yes --no-pause", 0), "cluster resume")
}

func TestOfflineCommandsDoNotWriteAsRootToAnotherUsersDirectory(t *testing.T) {
	dir := t.TempDir()
	if os.Geteuid() == 0 {
		require.NoError(t, os.Chown(dir, 1, 1))
	}

	for _, command := range []string{"restore --from -", "restore --from-bucket", "cluster recover", "cluster recover --yes"} {
		for _, dataDir := range []string{dir, filepath.Join(dir, "missing")} {
			var out strings.Builder
			a := &app{stdin: strings.NewReader(plainBackup(t)), stdout: &out, stderr: &out, isRoot: true}
			args := append(strings.Fields(command), "--reason", "disks lost", "--id", "n1", "--data-dir", dataDir, "--set", "wal.storage=disk")

			require.Equal(t, exitFailed, a.run(t.Context(), args))
			require.Regexp(t, `\n  (runuser|setpriv) .* `+command+` --reason 'disks lost'`, out.String())
		}
	}

	written, err := os.ReadDir(dir)
	require.NoError(t, err)
	require.Empty(t, written)
}
