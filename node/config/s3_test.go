package config

import (
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"
)

func TestBucketSettings(t *testing.T) {
	file := filepath.Join(t.TempDir(), "n.yaml")
	require.NoError(t, os.WriteFile(file, []byte("node: {id: a, data_dir: /d}\nwal: {storage: s3, s3: {bucket: events}}\n"), 0o600))
	c, err := Load(file, []string{"PENSTOCK_WAL_S3_PREFIX=eu/prod"}, nil)
	require.NoError(t, err)
	require.Equal(t, S3{Bucket: "events", Prefix: "eu/prod", Flush: ms(100)}, c.WAL.S3)

	for setting, want := range map[string]string{
		"wal.storage=disk":                            "nothing is written to a bucket",
		"wal.s3.bucket=s3://events":                   "the name of one bucket",
		"wal.s3.bucket=abc.mrap":                      "multi-region",
		"wal.s3.prefix=":                              "wal.s3.prefix",
		"wal.s3.prefix=a/../b":                        "wal.s3.prefix",
		"wal.s3.flush=1ms":                            "want 10ms to 1s",
		"offsets.table=a/b":                           "name of a DynamoDB table",
		"offsets.region=eu-west-1":                    "offsets.table",
		"offsets.endpoint=http://db.example":          "want https",
		"wal.s3.endpoint=s3.example":                  "want a URL",
		"wal.s3.endpoint=http://s3.example":           "want https",
		"wal.s3.endpoint=https://a:secret@s3.example": "(hidden)",
	} {
		key, value, _ := strings.Cut(setting, "=")
		_, err := Load(file, nil, map[string]string{key: value})
		require.ErrorContains(t, err, want, setting)
	}
}
