// Package test has the tests that involve several connectors.
package test

import (
	"context"
	"net"
	"os"
	"os/exec"
	"path/filepath"
	"syscall"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"penstock/connect/internal/pgtest"
	"penstock/connect/internal/s3test"
	"penstock/connect/internal/suite"
	"penstock/connect/internal/systems"
)

func TestTheExampleFromPostgreSQLToS3Runs(t *testing.T) {
	systems.Only(t)
	script, err := filepath.Abs("../../examples/connectors/postgres-to-s3.sh")
	require.NoError(t, err)
	db, bucket, node := pgtest.New(t), s3test.New(t), suite.FreeAddr(t)
	_, nodePort, _ := net.SplitHostPort(node)
	host, port, _ := net.SplitHostPort(db.Addr)

	ctx, cancel := context.WithTimeout(t.Context(), 3*time.Minute)
	defer cancel()
	cmd := exec.CommandContext(ctx, script)
	cmd.Dir, cmd.WaitDelay, cmd.SysProcAttr = t.TempDir(), time.Second, &syscall.SysProcAttr{Setpgid: true}
	cmd.Env = []string{
		"PATH=" + filepath.Dir(suite.Binary(t, "penstock")) + ":" + os.Getenv("PATH"), "TMPDIR=" + cmd.Dir, "NODE_PORT=" + nodePort,
		"PGHOST=" + host, "PGPORT=" + port, "PGDATABASE=app", "PGUSER=postgres",
		"S3_ENDPOINT=http://" + bucket.Addr, "S3_REGION=us-east-1", "S3_BUCKET=" + s3test.Bucket,
		"S3_KEY_ID=" + s3test.AccessKey, "PENSTOCK_SECRET_S3=" + s3test.SecretKey,
	}
	out, err := cmd.CombinedOutput()
	_ = syscall.Kill(-cmd.Process.Pid, syscall.SIGKILL)
	t.Logf("%s", out)
	require.NoError(t, err)
	require.Equal(t, "insert,4.5\ninsert,12.0\nupdate,5.0", bucket.Query(`SELECT data.op, data.after.price FROM 'orders/*.ndjson' ORDER BY penstockseq`))
	require.Empty(t, db.SQL(`TABLE pg_replication_slots`))
}
