package repo

import (
	"os"
	"os/exec"
	"testing"

	"github.com/stretchr/testify/require"
)

func TestTheUsersSettingsDoNotReachTheTests(t *testing.T) {
	cmd := exec.Command("bash", "-c", readFile(t, "test/isolate.sh"), "isolate.sh", "env")
	cmd.Env = []string{"PATH=" + os.Getenv("PATH"), "GO=echo", "PENSTOCK_BINARY=kept"}
	for _, name := range []string{"HTTPS_PROXY", "http_proxy", "AWS_PROFILE", "AWS_CONFIG_FILE", "OTEL_SERVICE_NAME", "PENSTOCK_NODE_DATA_DIR"} {
		cmd.Env = append(cmd.Env, name+"=from-the-user")
	}

	out, err := cmd.Output()
	require.NoError(t, err)
	require.NotContains(t, string(out), "from-the-user")
	require.Contains(t, string(out), "PENSTOCK_BINARY=kept")
	require.Contains(t, string(out), "mod download", "libraries are downloaded while there is still a proxy")
}
