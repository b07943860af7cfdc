package node

import (
	"archive/zip"
	"bytes"
	"context"
	"crypto/sha256"
	"fmt"
	"io/fs"
	"log/slog"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"penstock/cluster/datadir"
	"penstock/dlq"
	"penstock/internal/formats"
	"penstock/internal/testkit/bubble"
	"penstock/internal/vfs"
	"penstock/node/config"
	"penstock/node/storage"
	"penstock/node/storage/backup"
	"penstock/wal"
	"penstock/wal/bucket"
)

// earlierBuild unpacks what a build before 0.3.0 wrote, and fails the test if any of it has changed at the end. The
// lock files are left out, so that a new one shows.
//
//	data          the data directory of node n1, with one channel and one event
//	dead-letters  its dead-letter directory
//	old.backup    its backup
//	bucket        the objects of another such node, with wal.storage: s3
//	cache         that node's data directory, as a crash leaves it right after the first write
func earlierBuild(t *testing.T, without ...string) string {
	archive, err := zip.OpenReader("testdata/before-0.3.0.zip")
	require.NoError(t, err)
	defer archive.Close()
	root := t.TempDir()
	require.NoError(t, os.CopyFS(root, archive))
	for _, name := range without {
		require.NoError(t, os.RemoveAll(filepath.Join(root, name)))
	}
	before := describeTree(t, root)
	t.Cleanup(func() { require.Equal(t, before, describeTree(t, root)) })
	return root
}

// describeTree returns the time of the last change and the content's hash, for each file and directory.
func describeTree(t *testing.T, root string) map[string]string {
	tree := map[string]string{}
	require.NoError(t, filepath.Walk(root, func(path string, info fs.FileInfo, err error) error {
		if err != nil {
			return err
		}
		var content []byte
		if !info.IsDir() {
			content, err = os.ReadFile(path)
		}
		tree[path] = fmt.Sprintf("%s %x", info.ModTime(), sha256.Sum256(content))
		return err
	}))
	return tree
}

func requireRejectedAsOld(t *testing.T, err error, name string) {
	t.Helper()
	require.ErrorIs(t, err, formats.ErrOtherVersion)
	require.ErrorContains(t, err, name)
	require.NotContains(t, err.Error(), "damage")
	require.Equal(t, datadir.ExitVersion, ExitCode(err))
}

func TestDirectoryOfAnEarlierBuildIsRejectedAndUnchanged(t *testing.T) {
	for _, c := range []struct {
		name, dataDir, deadLetters string
		without                    []string
		want                       string
	}{
		{name: "whole", dataDir: "data", deadLetters: "dead-letters", want: "data/identity"},
		{name: "without its log", dataDir: "data", without: []string{"data/wal"}, want: "data/identity"},
		{name: "only its log", dataDir: "data", without: []string{"data/identity"}, want: "data/wal/mark"},
		{name: "only its segments", dataDir: "data", without: []string{"data/identity", "data/wal/mark"}, want: "data/wal/wal-"},
		{name: "only its dead letters", deadLetters: "dead-letters", want: "dead-letters"},
		{name: "cache of a bucket", dataDir: "cache", want: "cache/bucket-cache"},
	} {
		bubble.Run(t, c.name, func(t *testing.T) {
			root, cfg := earlierBuild(t, c.without...), single(t)
			if c.dataDir != "" {
				cfg.Node.DataDir = filepath.Join(root, c.dataDir)
			}
			if c.deadLetters != "" {
				cfg.DeadLetter.Directory = filepath.Join(root, c.deadLetters)
			}
			want := filepath.Join(root, c.want)

			requireRejectedAsOld(t, Run(t.Context(), cfg, quiet(t)), want)
			_, err := storage.Recover(cfg, storage.RecoverOptions{Do: true})
			requireRejectedAsOld(t, err, want)
			_, err = restoreFrom(cfg, backupFixture(t), backup.RestoreOptions{})
			requireRejectedAsOld(t, err, want)
		})
	}
}

func TestDeadLettersOfUnknownOriginAreNotAdoptedByANewNode(t *testing.T) {
	for name, files := range map[string][]string{"VOLUME is lost": {"active.jsonl"}, "VOLUME is damaged": {"sealed-0000000000000001.jsonl", "VOLUME"}} {
		bubble.Run(t, name, func(t *testing.T) {
			cfg := single(t)
			cfg.DeadLetter.Directory = t.TempDir()
			for _, file := range files {
				require.NoError(t, os.WriteFile(filepath.Join(cfg.DeadLetter.Directory, file), []byte("text\n"), 0o600))
			}
			before := describeTree(t, cfg.DeadLetter.Directory)
			ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
			defer cancel()

			err := Run(ctx, cfg, quiet(t))
			require.ErrorIs(t, err, dlq.ErrUnidentified)
			require.ErrorContains(t, err, cfg.DeadLetter.Directory)
			require.Equal(t, before, describeTree(t, cfg.DeadLetter.Directory))
		})
	}
}

func TestLogOfAnEarlierBuildIsNotInspectedAsDamaged(t *testing.T) {
	for _, without := range [][]string{nil, {"data/wal/mark"}} {
		dir := filepath.Join(earlierBuild(t, without...), "data", "wal")
		err := wal.Walk(vfs.OS, dir, func(r wal.Record) error { return fmt.Errorf("entry %d was read", r.Index) })
		require.ErrorIs(t, err, formats.ErrOtherVersion)
		require.ErrorContains(t, err, dir)
		require.NotErrorAs(t, err, new(*wal.DamageError))
	}
}

func TestBackupOfAnEarlierBuildIsRejectedBeforeAnyWrite(t *testing.T) {
	bubble.Test(t, func(t *testing.T) {
		old, err := os.ReadFile(filepath.Join(earlierBuild(t), "old.backup"))
		require.NoError(t, err)
		_, err = backup.Verify(bytes.NewReader(old))
		require.ErrorIs(t, err, formats.ErrOtherVersion)

		cfg := single(t)
		_, err = restoreFrom(cfg, string(old), backup.RestoreOptions{})
		require.ErrorIs(t, err, formats.ErrOtherVersion)
		require.Len(t, describeTree(t, cfg.Node.DataDir), 1, "the data directory is still empty")
	})
}

// readOnlyBucket serves the files of a directory. Any other request than Get panics.
type readOnlyBucket struct {
	bucket.Store
	dir string
}

func (b readOnlyBucket) Get(_ context.Context, key string, _ func()) ([]byte, string, error) {
	data, err := os.ReadFile(filepath.Join(b.dir, key))
	if os.IsNotExist(err) {
		err = bucket.ErrNotFound
	}
	return data, "1", err
}

func TestBucketOfAnEarlierBuildIsRejectedAndUnchanged(t *testing.T) {
	for name, without := range map[string][]string{"whole": nil, "without its head": {"bucket/head"}} {
		bubble.Run(t, name, func(t *testing.T) {
			opts := quiet(t)
			opts.Host.Bucket = readOnlyBucket{dir: filepath.Join(earlierBuild(t, without...), "bucket")}
			newNode := func() config.Config {
				cfg := single(t)
				cfg.WAL.Storage = config.StorageS3
				cfg.WAL.S3.Bucket, cfg.WAL.S3.Prefix = "events", "old"
				return cfg
			}

			requireRejectedAsOld(t, Run(t.Context(), newNode(), opts), "s3://events/old")
			cfg := newNode()
			_, err := storage.Restore(cfg, opts.Host, strings.NewReader(backupFixture(t)), backup.RestoreOptions{},
				slog.New(slog.DiscardHandler), opts.Fatal)
			requireRejectedAsOld(t, err, "s3://events/old")
			require.Len(t, describeTree(t, cfg.Node.DataDir), 1, "the data directory is still empty")
		})
	}
}
