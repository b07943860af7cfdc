// Package s3test runs versitygw or SeaweedFS for a test, and reads its objects with DuckDB. Only tests import it.
package s3test

import (
	"net"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"

	"penstock/connect/internal/suite"
)

// The server's bucket and credentials.
const (
	Bucket    = "lake"
	AccessKey = "penstock-test"
	SecretKey = "battery-staple"
)

// Server is an S3 gateway with one bucket.
type Server struct {
	*suite.Process
	Addr string
	Dir  string // has each object as a plain file, or is ""

	t testing.TB
}

// New starts versitygw. flags are further global flags of versitygw.
func New(t testing.TB, flags ...string) *Server {
	t.Setenv("AWS_EC2_METADATA_DISABLED", "true")

	root := t.TempDir()
	s := &Server{t: t, Addr: suite.FreeAddr(t), Dir: filepath.Join(root, Bucket)}
	require.NoError(t, os.Mkdir(s.Dir, 0o700))

	argv := append([]string{suite.Binary(t, "versitygw"), "-p", s.Addr, "-a", AccessKey, "-s", SecretKey, "-q"}, flags...)
	s.Process = suite.NewProcess(t, append(argv, "posix", root)...)
	s.Start()
	return s
}

// Start starts the server and waits until it accepts connections.
func (s *Server) Start() {
	s.Process.Start()
	suite.Eventually(s.t, "the store", func() error {
		conn, err := net.Dial("tcp", s.Addr)
		if err != nil {
			return err
		}
		return conn.Close()
	})
}

// Config returns the sink's configuration for the server or a proxy.
func Config(addr, format string) suite.Map {
	return suite.Map{
		"endpoint":          "http://" + addr,
		"path_style":        true,
		"region":            "us-east-1",
		"bucket":            Bucket,
		"format":            format,
		"access_key_id":     AccessKey,
		"secret_access_key": suite.Secret(SecretKey),
	}
}

// Query runs SQL in DuckDB, where file names are keys of the bucket. It returns CSV.
func (s *Server) Query(sql string) string {
	s.t.Helper()
	cmd := exec.Command(suite.Binary(s.t, "duckdb"), sql)
	cmd.Dir = s.Dir
	if s.Dir == "" {
		cmd.Dir = s.download()
	}

	out, err := cmd.CombinedOutput()
	require.NoError(s.t, err, "%s", out)
	return strings.TrimSpace(string(out))
}

// ForBackups describes the server as the store of a continuous backup.
func (s *Server) ForBackups() suite.BackupStore {
	return suite.BackupStore{
		Stop:  s.Stop,
		Start: s.Start,
		Env: []string{
			"AWS_ACCESS_KEY_ID=" + AccessKey, "AWS_SECRET_ACCESS_KEY=" + SecretKey, "AWS_SESSION_TOKEN=", "AWS_REGION=us-east-1",
			"PENSTOCK_BACKUP_S3_BUCKET=" + Bucket, "PENSTOCK_BACKUP_S3_ENDPOINT=http://" + s.Addr,
		},
	}
}
