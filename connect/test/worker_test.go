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
	"penstock/connect/internal/suite"
	"penstock/connect/internal/systems"
)

func TestAWebhookAndARowReachAWorkerWhoseFailureIsShownAndReplayed(t *testing.T) {
	systems.Only(t)
	db, node := pgtest.New(t), suite.FreeAddr(t)
	host, port, _ := net.SplitHostPort(db.Addr)
	root, err := filepath.Abs("../..")
	require.NoError(t, err)
	ctx, cancel := context.WithTimeout(t.Context(), 90*time.Second)
	defer cancel()
	cmd := exec.CommandContext(ctx, "bash", root+"/connect/test/testdata/worker.sh", root+"/examples/workers/worker.py")
	cmd.Dir, cmd.WaitDelay, cmd.SysProcAttr = t.TempDir(), time.Second, &syscall.SysProcAttr{Setpgid: true}
	cmd.Env = []string{
		"PATH=" + filepath.Dir(suite.Binary(t, "penstock")) + ":" + os.Getenv("PATH"), "PENSTOCK_ADDR=" + node,
		"PGHOST=" + host, "PGPORT=" + port, "PGDATABASE=app", "PGUSER=postgres",
	}
	out, err := cmd.CombinedOutput()
	_ = syscall.Kill(-cmd.Process.Pid, syscall.SIGKILL)
	t.Logf("%s", out)
	require.NoError(t, err)
}
