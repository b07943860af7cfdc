package kubernetes

import (
	"cmp"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"sync"
	"syscall"
	"testing"

	"github.com/stretchr/testify/require"
)

const chart = "../../deploy/helm/penstock"

// The Makefile builds the program and the pinned tools.
var (
	penstock, _ = filepath.Abs(cmp.Or(os.Getenv("PENSTOCK_BINARY"), "../../bin/penstock"))
	toolDir, _  = filepath.Abs("../../bin")
	tools       = map[string]string{"helm": "servers/helm/bin/helm", "strict": "strict"}
)

// try runs a pinned tool and returns its standard output.
func try(stdin, tool string, args ...string) (string, error) {
	var stderr strings.Builder
	cmd := exec.Command(filepath.Join(toolDir, tools[tool]), args...)
	cmd.Stdin, cmd.Stderr = strings.NewReader(stdin), &stderr
	out, err := cmd.Output()
	if err != nil {
		return "", fmt.Errorf("%s: %w: %s%s", tool, err, out, &stderr)
	}
	return string(out), nil
}

func run(t *testing.T, tool string, args ...string) string {
	t.Helper()
	out, err := try("", tool, args...)
	require.NoError(t, err)
	return out
}

// background starts a process. kill ends it and may be called twice. A failed test shows the end of its output.
func background(t *testing.T, name string, cmd *exec.Cmd) (kill func(), err error) {
	var out strings.Builder
	cmd.Stdout, cmd.Stderr = &out, &out
	cmd.SysProcAttr = &syscall.SysProcAttr{Pdeathsig: syscall.SIGKILL}
	if err := cmd.Start(); err != nil {
		return nil, err
	}
	kill = sync.OnceFunc(func() {
		_ = cmd.Process.Kill()
		_ = cmd.Wait()
	})
	t.Cleanup(func() {
		if kill(); t.Failed() {
			t.Logf("%s:\n%s", name, out.String()[max(0, out.Len()-2500):])
		}
	})
	return kill, nil
}
