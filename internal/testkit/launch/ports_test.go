package launch

import (
	"net"
	"os/exec"
	"sync"
	"testing"

	"github.com/stretchr/testify/require"
)

func TestFreePortCanBeUsedAtOnceWhileOtherTestsStartProcesses(t *testing.T) {
	var starters sync.WaitGroup
	t.Cleanup(starters.Wait)
	for range 4 {
		starters.Go(func() {
			for t.Context().Err() == nil {
				if err := exec.Command("true").Run(); err != nil {
					t.Error(err)
					return
				}
			}
		})
	}

	for range 2 * blockPorts {
		listener, err := net.Listen("tcp", FreeAddr(t))
		require.NoError(t, err)
		require.NoError(t, listener.Close())
	}
}
