package main

import (
	"encoding/json"
	"net/http"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"

	"penstock/internal/testkit/testbucket"
	"penstock/wal/bucket"
	"penstock/wal/bucket/s3"
)

func TestBucketCommandsRejectAnUnclearMomentBeforeTheyReadAnything(t *testing.T) {
	for says, flags := range map[string][]string{
		"want a time with its zone":   {"--before", "2027-01-05 14:03"},
		`--before: got ""`:            {"--before="},
		"want a log index":            {"--before-index", "0"},
		"not both":                    {"--before", "2027-01-05T14:03:07Z", "--before-index", "9"},
		"backup.s3.bucket is not set": nil,
	} {
		for _, command := range [][]string{
			{"backup", "fetch", "--to", t.TempDir() + "/new"},
			{"backup", "verify"},
			{"restore", "--from-bucket", "--id", "n1", "--data-dir", t.TempDir(), "--set", "wal.storage=disk"},
		} {
			code, _, errs := cli(t, nil, "", slices.Concat(command, flags)...)
			require.Equal(t, exitUsage, code, errs)
			require.Contains(t, errs, says)
		}
	}

	code, _, errs := cli(t, nil, "", "restore", "--from", "file", "--before", "2027-01-05T14:03:07Z")
	require.Equal(t, exitUsage, code)
	require.Contains(t, errs, "a file holds only one moment")

	code, _, errs = cli(t, nil, "", "restore", "--from", "s3://acme/prod")
	require.Equal(t, exitUsage, code)
	require.Contains(t, errs, "give --from-bucket")
}

func TestBackupMayNotShareItsPrefixWithTheLog(t *testing.T) {
	for _, prefix := range []string{"prod", "prod/log", "prod/log/backups"} {
		_, _, errs := cli(t, nil, "", "backup", "list", "--set", "wal.s3.bucket=acme", "--set", "wal.s3.prefix=prod/log",
			"--set", "backup.s3.bucket=acme", "--set", "backup.s3.prefix="+prefix)
		require.Contains(t, errs, "neither inside nor around wal.s3.prefix")
	}
}

func TestRestoreRejectsAUsedDirectoryBeforeItReadsTheBucket(t *testing.T) {
	dir := t.TempDir()
	require.NoError(t, os.WriteFile(dir+"/identity", nil, 0o600))
	_, _, errs := cli(t, nil, "", "restore", "--from-bucket", "--id", "n1", "--data-dir", dir, "--set", "wal.storage=disk")
	require.Contains(t, errs, "is not empty")
}

func TestUnreachableBucketIsNotBlamedOnANode(t *testing.T) {
	t.Setenv("AWS_ACCESS_KEY_ID", "id")
	t.Setenv("AWS_SECRET_ACCESS_KEY", "secret")
	_, _, errs := cli(t, nil, "", "backup", "list", "--set", "backup.s3.bucket=acme", "--set", "backup.s3.endpoint=http://127.0.0.1:1")
	require.Contains(t, errs, "connection refused")
	require.NotContains(t, errs, "--addr")
}

// chainBucket is an empty bucket, with the objects of an encrypted chain that a test can upload to it.
type chainBucket struct {
	server  *testbucket.Server
	objects map[string][]byte
	upload  func(key string, data []byte)
	flags   []string // give a command the bucket and the private key
}

func newChainBucket(t *testing.T) chainBucket {
	var fixture struct {
		Identity string
		Objects  map[string][]byte
	}
	text, err := os.ReadFile("../../node/storage/backup/chain/testdata/format/encrypted-chain.json")
	require.NoError(t, err)
	require.NoError(t, json.Unmarshal(text, &fixture))
	keyFile := filepath.Join(t.TempDir(), "key.txt")
	require.NoError(t, os.WriteFile(keyFile, []byte(fixture.Identity), 0o600))

	for _, pair := range testbucket.Env {
		name, value, _ := strings.Cut(pair, "=")
		t.Setenv(name, value)
	}
	server := testbucket.InMemory(t)
	store, err := s3.Open(t.Context(), s3.Config{Bucket: testbucket.Name, Prefix: "prod", Endpoint: server.URL})
	require.NoError(t, err)
	t.Cleanup(func() { store.Close() })

	return chainBucket{
		server:  server,
		objects: fixture.Objects,
		upload: func(key string, data []byte) {
			_, err := store.Put(t.Context(), key, data, bucket.Any)
			require.NoError(t, err)
		},
		flags: []string{
			"--identity", keyFile,
			"--set", "backup.s3.bucket=" + testbucket.Name, "--set", "backup.s3.prefix=prod", "--set", "backup.s3.endpoint=" + server.URL,
		},
	}
}

func TestChannelRestoreToAChosenMomentRefusesABucketWithForeignObjects(t *testing.T) {
	b := newChainBucket(t)
	node := newFake(t, map[string]string{"GET /v1/cluster": `{"feature_level": 1}`})
	restore := func() (int, string) {
		args := []string{"channel", "restore", "orders", "--dry-run", "--before-index", "1000000", "--directory", t.TempDir()}
		code, _, errs := cli(t, node, "", append(args, b.flags...)...)
		return code, errs
	}

	for key, data := range b.objects {
		b.upload(key, data)
	}
	code, errs := restore()
	require.Zero(t, code, errs)

	for key, data := range b.objects {
		b.upload(strings.Replace(key, "-000001-", "-000099-", 1), data)
	}
	code, errs = restore()
	require.Equal(t, 3, code, errs)
	require.Contains(t, errs, "may be forged")
}

func TestRestoreFromABucketWithForeignObjectsMustBeHeld(t *testing.T) {
	b := newChainBucket(t)
	for key, data := range b.objects {
		b.upload(key, data)
		b.upload(strings.Replace(key, "-000001-", "-000099-", 1), data)
	}
	dir := filepath.Join(t.TempDir(), "n1")
	restore := slices.Concat(
		[]string{"restore", "--from-bucket", "--id", "n1", "--data-dir", dir, "--set", "wal.storage=disk", "--set", "wal.segment_bytes=1MiB"},
		b.flags,
	)

	code, _, errs := cli(t, nil, "", append(restore, "--no-pause")...)
	require.Equal(t, exitDamage, code, errs)
	require.NoDirExists(t, dir)

	code, out, errs := cli(t, nil, "", restore...)
	require.Zero(t, code, errs)
	require.Regexp(t, `comes up: +held`, out)
	require.Contains(t, errs, "penstock channel diff")
}

func TestVerifyOfABucketTellsDamageFromAFailureToRead(t *testing.T) {
	b := newChainBucket(t)
	verify := func() (int, string) {
		code, out, errs := cli(t, nil, "", append([]string{"backup", "verify"}, b.flags...)...)
		return code, out + errs
	}

	code, said := verify()
	require.Equal(t, 1, code, said)
	require.Contains(t, said, "delete markers")

	for key, data := range b.objects {
		b.upload(key, data)
	}
	code, said = verify()
	require.Zero(t, code, said)
	require.Contains(t, said, "a restore reaches")

	for key, data := range b.objects {
		flipped := slices.Clone(data)
		flipped[len(flipped)-1] ^= 1
		b.upload(key, flipped)
		code, said = verify()
		require.Equal(t, 3, code, said)
		b.upload(key, data)
	}

	b.server.Inject(func(w http.ResponseWriter, r *http.Request, server http.Handler) {
		if strings.Contains(r.URL.Path, "/log/") {
			w.WriteHeader(http.StatusForbidden)
			return
		}
		server.ServeHTTP(w, r)
	})
	code, said = verify()
	require.Equal(t, 1, code, said)
	require.Contains(t, said, "run the command again")
	require.NotContains(t, said, "--before-index")
}
