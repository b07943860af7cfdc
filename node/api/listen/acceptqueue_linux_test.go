package listen

import (
	"net"
	"testing"

	"github.com/stretchr/testify/require"
	"golang.org/x/sys/unix"
)

func TestTheKernelKeepsOnlyAShortQueueOfNewConnections(t *testing.T) {
	socket, err := net.Listen("tcp", "127.0.0.1:0")
	require.NoError(t, err)
	defer socket.Close()
	if queueLimit(t, socket) <= acceptQueue {
		t.Skip("this kernel's accept queue is already short, or its limit is not reported")
	}

	Limit(socket, Limits{})
	require.Equal(t, acceptQueue, queueLimit(t, socket))
}

func queueLimit(t *testing.T, socket net.Listener) int {
	file, err := socket.(*net.TCPListener).File()
	require.NoError(t, err)
	defer file.Close()

	info, err := unix.GetsockoptTCPInfo(int(file.Fd()), unix.IPPROTO_TCP, unix.TCP_INFO)
	require.NoError(t, err)
	return int(info.Sacked) // Linux reuses this field for a listening socket.
}
