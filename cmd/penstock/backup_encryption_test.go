package main

import (
	"os"
	"path/filepath"
	"slices"
	"testing"

	"github.com/stretchr/testify/require"

	"penstock/internal/testkit/agekey"
)

// nodeWithBackup responds to a request for a backup with the stream.
func nodeWithBackup(t *testing.T, stream string) *fake {
	return newFake(t, map[string]string{"POST /v1/cluster/backup": stream})
}

func plainBackup(t *testing.T) string {
	b, err := os.ReadFile("../../node/storage/backup/testdata/format/orders.backup")
	require.NoError(t, err)
	require.Contains(t, string(b), "orders")
	return string(b)
}

func encryptedBackup(t *testing.T, key agekey.Key) string {
	code, out, errs := cli(t, nodeWithBackup(t, plainBackup(t)), "", "backup", "--to", "-", "--encrypt-to", key.Public)
	require.Zero(t, code, errs)
	require.Contains(t, errs, "encrypted: yes")
	require.NotContains(t, out, "orders")
	return out
}

func restoreFlags(dir string) []string {
	return []string{"restore", "--from", "-", "--id", "n1", "--data-dir", dir, "--set", "wal.storage=disk", "--set", "wal.segment_bytes=1MiB"}
}

func TestEncryptedBackupIsReadOnlyWithItsKey(t *testing.T) {
	key, other, dir := agekey.New(t), agekey.New(t), filepath.Join(t.TempDir(), "n1")
	stream := encryptedBackup(t, key)
	for _, command := range [][]string{{"backup", "verify", "-"}, restoreFlags(dir)} {
		code, _, errs := cli(t, nil, stream, command...)
		require.Equal(t, 1, code)
		require.Contains(t, errs, "the backup is encrypted")
		code, _, errs = cli(t, nil, stream, slices.Concat(command, []string{"--identity", other.File})...)
		require.Equal(t, 1, code)
		require.Contains(t, errs, "no key in --identity decrypts the backup")
		require.NoDirExists(t, dir)

		code, out, errs := cli(t, nil, stream, slices.Concat(command, []string{"--identity", other.File, "--identity", key.File})...)
		require.Zero(t, code, errs)
		require.Contains(t, out, "pending deliveries 3")
	}
}

func TestUnencryptedBackupIsRejectedWithAnIdentity(t *testing.T) {
	for _, command := range [][]string{{"backup", "verify", "-"}, restoreFlags(t.TempDir())} {
		code, _, errs := cli(t, nil, plainBackup(t), slices.Concat(command, []string{"--identity", agekey.New(t).File})...)
		require.Equal(t, exitDamage, code, errs)
		require.Contains(t, errs, "not encrypted")

		code, _, _ = cli(t, nil, plainBackup(t), slices.Concat(command, []string{"--identity", ""})...)
		require.NotZero(t, code, "an unset variable must not turn the check off")
	}
}

func TestChangedEncryptedBackupIsReportedAsDamaged(t *testing.T) {
	key := agekey.New(t)
	stream := encryptedBackup(t, key)
	flipped := []byte(stream)
	flipped[len(flipped)-100] ^= 1
	for _, damaged := range []string{stream[:10], stream[:50], stream[:len(stream)-1], string(flipped), stream + "x"} {
		for _, command := range [][]string{{"backup", "verify", "-"}, restoreFlags(t.TempDir())} {
			code, _, errs := cli(t, nil, damaged, append(command, "--identity", key.File)...)
			require.Equal(t, exitDamage, code, errs)
			require.Contains(t, errs, "damaged")
		}
	}
}

func TestDownloadSaysWhetherItIsEncrypted(t *testing.T) {
	key := agekey.New(t)
	plain, byNode := plainBackup(t), encryptedBackup(t, key)
	for _, c := range []struct {
		stream, file, says string
		flags              []string
	}{
		{plain, "*.backup", `encrypted: +no\n`, nil},
		{plain, "*.backup.age", `encrypted: +yes\n`, []string{"--encrypt-to", key.Public}},
		{byNode, "*.backup.age", `encrypted: +yes, by the node`, nil},
	} {
		t.Chdir(t.TempDir())
		code, out, errs := cli(t, nodeWithBackup(t, c.stream), "", append([]string{"backup"}, c.flags...)...)
		require.Zero(t, code, errs)
		require.Regexp(t, c.says, out)
		files, _ := filepath.Glob(c.file)
		require.Len(t, files, 1)

		encrypted := c.file == "*.backup.age"
		verify := []string{"backup", "verify", files[0]}
		if encrypted {
			verify = append(verify, "--identity", key.File)
		}
		code, out, errs = cli(t, nil, "", verify...)
		require.Zero(t, code, errs)
		require.Regexp(t, "encrypted: +"+yesNo(encrypted), out)
	}
}

func TestEncryptToWritesNothingThatItsKeyCannotRestore(t *testing.T) {
	key, plain := agekey.New(t), plainBackup(t)

	for says, c := range map[string]struct{ stream, key string }{
		"already encrypted": {encryptedBackup(t, agekey.New(t)), key.Public},
		"cut off":           {plain[:len(plain)-1], key.Public},
		"is a private key":  {plain, key.Private},
	} {
		dir := t.TempDir()
		code, _, errs := cli(t, nodeWithBackup(t, c.stream), "", "backup", "--to", filepath.Join(dir, "b"), "--encrypt-to", c.key)

		require.NotZero(t, code)
		require.Contains(t, errs, says)
		require.NotContains(t, errs, key.Private)

		left, err := os.ReadDir(dir)
		require.NoError(t, err)
		require.Empty(t, left)
	}
}
