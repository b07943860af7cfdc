package main

import (
	"archive/zip"
	"os"
	"path/filepath"
	"testing"

	"github.com/stretchr/testify/require"

	"penstock/cluster/datadir"
)

// Package node tests that the data stays unchanged.
func TestCommandsNameTheDataOfAnEarlierBuild(t *testing.T) {
	archive, err := zip.OpenReader("../../node/testdata/before-0.3.0.zip")
	require.NoError(t, err)
	defer archive.Close()
	root := t.TempDir()
	require.NoError(t, os.CopyFS(root, archive))
	data, file := filepath.Join(root, "n2"), filepath.Join(root, "old.backup")
	require.NoError(t, os.Rename(filepath.Join(root, "data"), data))
	content, err := os.ReadFile(file)
	require.NoError(t, err)
	empty := filepath.Join(root, "n1")

	for _, c := range []struct {
		args []string
		want string
	}{
		{[]string{"backup", "verify", file}, file},
		{[]string{"backup", "verify", "-"}, "standard input"},
		{[]string{"restore", "--from", file, "--id", "n1", "--data-dir", empty, "--set", "wal.storage=disk"}, file},
		{[]string{"wal", "verify", data}, data},
		{[]string{"wal", "dump", data}, data},
		{[]string{"dev", "--data", root}, data},
	} {
		code, _, stderr := cli(t, nil, string(content), c.args...)
		require.Equal(t, datadir.ExitVersion, code, "%v: %s", c.args, stderr)
		require.Contains(t, stderr, c.want)
		require.Contains(t, stderr, "written by another version of Penstock")
		require.NoDirExists(t, empty, "%v", c.args)
	}
}
