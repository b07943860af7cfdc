package cluster

import (
	"os"
	"testing"

	"go.uber.org/goleak"
)

// TestMain puts the nodes' directories on a memory file system, if there is one. Then the tests do not wait for
// fsyncs.
func TestMain(m *testing.M) {
	if st, err := os.Stat("/dev/shm"); err == nil && st.IsDir() && os.Getenv("TMPDIR") == "" {
		os.Setenv("TMPDIR", "/dev/shm")
	}
	// Raft leaves a future unresolved if it shuts down at the wrong moment (hashicorp/raft#498), and nothing can end
	// that wait. memberlist's Shutdown does not wait for a running probe, which ends at its timeout.
	goleak.VerifyTestMain(m, goleak.IgnoreTopFunction("github.com/hashicorp/raft.(*deferError).Error"),
		goleak.IgnoreAnyFunction("github.com/hashicorp/memberlist.(*Memberlist).triggerFunc"))
}
