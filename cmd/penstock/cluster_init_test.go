package main

import (
	"io/fs"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"
)

func initCluster(t *testing.T, dir, arguments string) (code int, errs string) {
	code, _, errs = cli(t, nil, "", append([]string{"cluster", "init", "--dir", dir}, strings.Fields(arguments)...)...)
	return code, errs
}

// privateFiles returns the files below dir by their paths, and requires that only their owner can read them.
func privateFiles(t *testing.T, dir string) map[string]string {
	files := map[string]string{}
	require.NoError(t, fs.WalkDir(os.DirFS(dir), ".", func(name string, entry fs.DirEntry, err error) error {
		require.NoError(t, err)
		info, err := entry.Info()
		require.NoError(t, err)
		require.Zero(t, info.Mode().Perm()&0o077, name)
		if entry.IsDir() {
			return nil
		}

		text, err := os.ReadFile(filepath.Join(dir, name))
		files[name] = string(text)
		return err
	}))
	return files
}

func TestClusterInitGivesEachNodeAllThatItNeedsAndNoOtherKey(t *testing.T) {
	dir := filepath.Join(t.TempDir(), "prod")
	code, errs := initCluster(t, dir, "prod 10.0.0.1 fd00::2 n3.example --backup-bucket acme --load-balancer lb.example")
	require.Zero(t, code, errs)
	all := privateFiles(t, dir)

	for id, other := range map[string]string{"n1": "n2", "n2": "n3", "n3": "n1"} {
		own := privateFiles(t, filepath.Join(dir, id))
		for _, secret := range []string{"tls/ca.key", "tls/" + other + ".key", "backup.key", "admin.token"} {
			for name, text := range own {
				require.NotContains(t, text, strings.TrimSpace(all[secret]), "%s/%s has %s", id, name, secret)
			}
		}

		// Copying fails if a file is in both directories. Deploying such a file again could bring back a revoked token.
		require.NoError(t, os.CopyFS(filepath.Join(dir, id), os.DirFS(filepath.Join(dir, "shared"))))

		// The check resolves the node's name, and reads the files that the settings refer to.
		settings := strings.NewReplacer("/etc/penstock", filepath.Join(dir, id), "n3.example", "10.0.0.3").Replace(own["node.yaml"])
		code, _, errs := cli(t, nil, "", "config", "check", filepath.Join(directoryOf(t, map[string]string{"node.yaml": settings}), "node.yaml"))
		require.Zero(t, code, errs)
	}

	_, renewed, errs := cli(t, nil, "", "tls", "issue", "node", "n3", "--dir", filepath.Join(dir, "tls"), "-o", "json")
	require.Regexp(t, `(?s)n3\.example.*lb\.example|lb\.example.*n3\.example`, renewed, errs)
}

func TestClusterInitKeepsEverythingButChannelsOutOfGit(t *testing.T) {
	dir := filepath.Join(t.TempDir(), "prod")
	code, errs := initCluster(t, dir, "prod a b c")
	require.Zero(t, code, errs)

	require.Contains(t, privateFiles(t, dir)[".gitignore"], "\n/*\n!/.gitignore\n!/channels/\n")
}

func TestClusterInitNeverOverwritesAKey(t *testing.T) {
	dir := filepath.Join(t.TempDir(), "prod")
	code, errs := initCluster(t, dir, "prod a b c")
	require.Zero(t, code, errs)
	before := privateFiles(t, dir)

	code, _ = initCluster(t, dir, "prod a b c")
	require.Equal(t, exitFailed, code)
	require.Equal(t, before, privateFiles(t, dir))
}

func TestClusterInitLeavesNothingBehindAfterABadArgument(t *testing.T) {
	for arguments, want := range map[string]string{
		"a b c":                           "three or five",
		"prod a b A":                      "twice",
		"prod a b 10.0.0.256":             "IP address",
		"prod a fd00::1 fd00:0::1":        "twice",
		"prod a b c:7070":                 "without a port",
		"prod a b 0.0.0.0":                "0.0.0.0",
		"../prod a b c":                   "../prod",
		"prod a b c --backup-region eu":   "--backup-bucket",
		"prod a b c --backup-bucket a/b/": "backup.s3.bucket",
	} {
		dir := filepath.Join(t.TempDir(), "prod")
		code, errs := initCluster(t, dir, arguments)
		require.NotZero(t, code, arguments)
		require.Contains(t, errs, want)
		require.NoDirExists(t, dir)
	}
}
