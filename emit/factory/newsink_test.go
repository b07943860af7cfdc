package factory

import (
	"os"
	"runtime"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"

	"penstock/emit/sink"
	"penstock/internal/delivery"
	"penstock/internal/spec"
	"penstock/internal/vfs/memfs"
)

func TestFileEmittersStayOutOfTheNodesDirectories(t *testing.T) {
	data, volume, other := t.TempDir(), t.TempDir(), t.TempDir()
	require.NoError(t, os.Symlink(data, other+"/data"))
	require.NoError(t, os.Symlink(volume, data+"/link"))
	open := func(dir string) error {
		_, err := NewSink(spec.Emitter{Kind: "file", File: &spec.File{Directory: dir}}, Deps{DataDir: data, OwnDirs: []string{volume}})
		return err
	}

	reserved := []string{".", "wal", data, data + "/x/../wal/a", other + "/data/wal/a", volume, "link/a"}
	if runtime.GOOS == "linux" {
		reserved = append(reserved, "/proc/self/root"+data)
	}
	for _, dir := range reserved {
		require.ErrorContains(t, open(dir), "reserved", dir)
	}
	require.NoDirExists(t, data+"/wal")

	for _, dir := range []string{"out", data + "/archive", other, other + "/wal"} {
		require.NoError(t, open(dir))
	}
}

func TestFileEmittersStayInTheAllowedDirectories(t *testing.T) {
	data, allowed, other := t.TempDir(), t.TempDir(), t.TempDir()
	require.NoError(t, os.Symlink(other, allowed+"/link"))
	open := func(dir string) error {
		_, err := NewSink(spec.Emitter{Kind: "file", File: &spec.File{Directory: dir}}, Deps{DataDir: data, FileDirs: []string{allowed}})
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

// If the data directory is only a cache, files that are delivered into it could be lost. CheckDirectory therefore rejects a
// file emitter that points there.
func TestFileEmittersStayOutOfADataDirectoryThatIsOnlyACache(t *testing.T) {
	data, other := t.TempDir(), t.TempDir()
	t.Chdir(data)
	for _, dataDir := range []string{data, "."} {
		deps := Deps{DataDir: dataDir, DataDirIsCache: true}
		for dir, inside := range map[string]bool{"out": true, data + "/out": true, other: false} {
			e := fileEmitter(dir)
			require.Equal(t, inside, deps.InDataDir(e), dir)
			require.Equal(t, inside, deps.CheckDirectory(e) != nil, dir)
		}

		require.False(t, deps.InDataDir(spec.Emitter{}))
		require.NoError(t, deps.CheckDirectory(spec.Emitter{}))
	}
}

// labelled is a sink that shows who has made it, and for whom.
type labelled struct {
	sink.Sink
	by     string
	sender Sender
}

func (labelled) Open(_ spec.Emitter, s Sender) (sink.Sink, error) {
	return labelled{by: "plugin", sender: s}, nil
}

// NewSink tells each sink which emitter and epoch it sends for. It fails if the node does not support the kind of sink, or
// if the spec lacks its settings.
func TestASinkIsMadeForItsSenderAndOnlyIfSpecAndNodeHaveItsParts(t *testing.T) {
	sender := Sender{EmitterRef: delivery.EmitterRef{ChannelIndex: 3, EmitterIndex: 5}, Epoch: 7}
	deps := Deps{
		Plugins: labelled{},
		Stdout:  os.Stdout,
		Queue:   func(_ spec.Emitter, s Sender) sink.Sink { return labelled{by: "queue", sender: s} },
		Trace: func(inner sink.Sink, s Sender, emitter string) sink.Sink {
			return labelled{Sink: inner, by: "trace of " + emitter, sender: s}
		},
	}.For(sender.EmitterRef, sender.Epoch)

	// The trace wraps the sink, and both know the sender.
	plugin := spec.Emitter{Name: "plugin", Kind: spec.KindPlugin, Plugin: new(spec.Plugin)}
	queue := spec.Emitter{Name: "queue", Kind: spec.KindQueue}
	for _, e := range []spec.Emitter{plugin, queue} {
		s, err := NewSink(e, deps)
		require.NoError(t, err)
		require.Equal(t, labelled{labelled{by: e.Name, sender: sender}, "trace of " + e.Name, sender}, s)
	}

	// The node lacks the part.
	for _, e := range []spec.Emitter{plugin, queue, {Kind: spec.KindStdout}} {
		_, err := NewSink(e, Deps{})
		require.ErrorContains(t, err, "not configured", e.Kind)
	}

	// The spec lacks the part.
	for _, e := range []spec.Emitter{{Kind: spec.KindPlugin}, {Kind: spec.KindFile}, {Kind: spec.KindWebhook}, {Kind: "other"}} {
		_, err := NewSink(e, deps)
		require.ErrorContains(t, err, "not configured", e.Kind)
	}
}

func TestEveryKindIsBuiltFromItsSpec(t *testing.T) {
	var out strings.Builder
	deps := Deps{DataDir: "/data", NodeID: "n1", FS: memfs.New(), Stdout: &out}
	for _, e := range []spec.Emitter{
		{Name: "w", Kind: "webhook", Webhook: &spec.Webhook{URL: "http://127.0.0.1:1/"}},
		{Name: "f", Kind: "file", File: &spec.File{Directory: "out"}},
		{Name: "s", Kind: "stdout", Stdout: &spec.Stdout{}},
		{Name: "s", Kind: "stdout"},
	} {
		s, err := NewSink(e, deps)
		require.NoError(t, err, e.Kind)
		require.NoError(t, s.Close())
	}

	_, err := deps.FS.Stat("/data/out")
	require.NoError(t, err, "a relative directory is under the data directory")

	// These lack their settings, or have an unknown kind.
	for _, e := range []spec.Emitter{{Kind: "webhook"}, {Kind: "file"}, {Kind: "kafka"}, {}} {
		_, err := NewSink(e, deps)
		require.Error(t, err, e.Kind)
	}
}
