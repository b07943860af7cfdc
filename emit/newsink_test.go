package emit

import (
	"os"
	"testing"

	"github.com/stretchr/testify/require"

	"penstock/internal/spec"
)

func TestHole14FileEmittersStayOutOfTheNodesDirectories(t *testing.T) {
	data, volume, other := t.TempDir(), t.TempDir(), t.TempDir()
	require.NoError(t, os.Symlink(data, other+"/data"))
	require.NoError(t, os.Symlink(volume, data+"/link"))
	open := func(dir string) error {
		_, err := NewSink(spec.Emitter{Kind: "file", File: &spec.File{Directory: dir}}, SinkDeps{DataDir: data, OwnDirs: []string{volume}})
		return err
	}
	for _, dir := range []string{".", "wal", data, data + "/x/../wal/a", other + "/data/wal/a", "/proc/self/root" + data, volume, "link/a"} {
		require.ErrorContains(t, open(dir), "reserved", dir)
	}
	require.NoDirExists(t, data+"/wal")
	for _, dir := range []string{"out", data + "/archive", other, other + "/wal"} {
		require.NoError(t, open(dir))
	}
}

func TestSec13FileEmittersStayInTheAllowedDirectories(t *testing.T) {
	data, allowed, other := t.TempDir(), t.TempDir(), t.TempDir()
	require.NoError(t, os.Symlink(other, allowed+"/link"))
	open := func(dir string) error {
		_, err := NewSink(spec.Emitter{Kind: "file", File: &spec.File{Directory: dir}}, SinkDeps{DataDir: data, FileDirs: []string{allowed}})
		return err
	}
	for _, dir := range []string{other + "/a", allowed + "2", allowed + "/../a", allowed + "/link/a"} {
		require.ErrorContains(t, open(dir), "emitters.file_dirs", dir)
	}
	require.NoDirExists(t, other+"/a")
	for _, dir := range []string{"out", data + "/archive", allowed, allowed + "/a/b"} {
		require.NoError(t, open(dir))
	}
}
