package launch

import (
	"net"
	"os"
	"os/exec"
	"path/filepath"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
)

func TestNoPortIsGivenTwiceAndOtherProgramsCannotTakeItsBlock(t *testing.T) {
	given := map[int]bool{}
	for range 3 * blockPorts / 7 {
		first := Ports(t, 7)
		for port := first; port < first+7; port++ {
			require.False(t, given[port], port)
			given[port] = true
		}
		_, err := net.Listen("tcp", Addr(first-(first-firstPort)%blockPorts))
		require.Error(t, err, "the block of %d is not locked", first)
	}
}

func TestPortInUseIsSkipped(t *testing.T) {
	Ports(t, blockPorts-1) // so that the next one begins a block
	next := Ports(t, 1) + 1
	l, err := net.Listen("tcp", Addr(next))
	require.NoError(t, err)
	defer l.Close()
	require.NotEqual(t, next, Ports(t, 1))
}

func TestARestartedProcessAppendsToItsLogAndReportsItsExitCode(t *testing.T) {
	log := filepath.Join(t.TempDir(), "log")
	for range 2 {
		p, err := Start(exec.Command("sh", "-c", "echo line; exit 3"), log)
		require.NoError(t, err)
		code, err := p.Wait(time.Minute)
		require.NoError(t, err)
		require.Equal(t, 3, code)
	}
	text, err := os.ReadFile(log)
	require.NoError(t, err)
	require.Equal(t, "line\nline\n", string(text))
}
