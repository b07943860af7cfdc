//go:build linux

package control

import (
	"bytes"
	"context"
	"errors"
	"io"
	"net"
	"os"
	"path/filepath"
	"syscall"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"golang.org/x/sys/unix"
)

func TestHitsCountsOnlyTheMarkedRules(t *testing.T) {
	const listing = `Chain INPUT (policy ACCEPT 0 packets, 0 bytes)
    pkts      bytes target     prot opt in     out     source               destination
      12      720 DROP       0    --  *      *       10.0.0.1             0.0.0.0/0            /* pj7 */
       5      300 REJECT     6    --  *      *       10.0.0.2             0.0.0.0/0            /* pj7 */ reject-with tcp-reset
       9      300 DROP       0    --  *      *       10.0.0.2             0.0.0.0/0            /* pj71 */
`
	n, err := sumHits(listing, "pj7")
	require.NoError(t, err)
	require.EqualValues(t, 17, n)
}

func TestPacketIDsReadsEveryMessageOfADatagram(t *testing.T) {
	one := packet(7)
	require.Equal(t, []uint32{7, 9}, packetIDs(append(one, packet(9)...)))
	require.Empty(t, packetIDs(one[:10]), "a truncated message is ignored")
}

// packet is a queue message with one packet header, as the kernel sends it.
func packet(id byte) []byte {
	body := attr(attrPacket, []byte{0, 0, 0, id, 8, 0, 1})
	b := []byte{byte(20 + len(body)), 0, 0, 0, 0, 3, 0, 0}
	b = append(b, make([]byte, 12)...)
	return append(b, body...)
}

// Another connection of the harness soon reuses the descriptor of a finished delay. A TCP connection replaces the queue
// here. It also accepts a verdict, and that caused the harm.
func TestADelayReleasesItsPacketsBeforeClosingItsDescriptor(t *testing.T) {
	listener, err := net.Listen("tcp", "127.0.0.1:0")
	require.NoError(t, err)
	defer listener.Close()
	kernel, err := net.Dial("tcp", listener.Addr().String())
	require.NoError(t, err)
	defer kernel.Close()
	conn, err := listener.Accept()
	require.NoError(t, err)
	file, err := conn.(*net.TCPConn).File()
	require.NoError(t, err)
	fd, err := unix.Dup(int(file.Fd()))
	require.NoError(t, err)
	require.NoError(t, errors.Join(file.Close(), conn.Close()))
	require.NoError(t, unix.SetsockoptTimeval(fd, unix.SOL_SOCKET, unix.SO_RCVTIMEO, &unix.Timeval{Usec: 10_000}))

	d := &Delay{fd: fd, done: make(chan struct{})}
	go d.run(300*time.Millisecond, 0)
	_, err = kernel.Write(packet(7))
	require.NoError(t, err)
	require.Eventually(t, func() bool { return d.Packets() == 1 }, time.Minute, time.Millisecond)
	require.NoError(t, d.release())
	said, err := io.ReadAll(kernel)
	require.NoError(t, err)
	require.True(t, bytes.HasSuffix(said, []byte{0, 0, 0, verdictAccept, 0, 0, 0, 7}), "the verdict on packet 7: %x", said)
}

// If a killed run's image is outside the work files, only its device knows the path. In /dev/shm it also holds memory.
func TestAnImageOutsideTheWorkFolderIsRemovedWithItsDevice(t *testing.T) {
	path := filepath.Join(ImagesOf(t.TempDir(), "ab12"), "n1-data.img")
	require.NoError(t, os.MkdirAll(filepath.Dir(path), 0o755))
	require.NoError(t, os.WriteFile(path, nil, 0o600))
	l := loop{"/dev/loop9", path}
	require.True(t, l.elsewhere())
	require.NoError(t, l.removeImage())
	require.NoDirExists(t, filepath.Dir(path))
	require.NoError(t, l.removeImage(), "it is gone already")
	for _, other := range []string{"/home/me/disk.img", filepath.Join(WorkRoot(), "ab12", "images", "n1-data.img")} {
		require.False(t, loop{"/dev/loop9", other}.elsewhere(), other)
	}
}

func TestNodeConfigurationNamesEverySeed(t *testing.T) {
	yaml := NodeConfig{ID: "n1", Addr: "10.0.0.1", Seeds: []string{"10.0.0.1", "10.0.0.2"}, Cluster: "c", GossipKey: "/w/gossip.key"}.YAML()
	require.Contains(t, yaml, `gossip_keys: ["${file:/w/gossip.key}"]`)
	require.Contains(t, yaml, "seeds: [10.0.0.1:7072, 10.0.0.2:7072]")
	require.Contains(t, yaml, "insecure_plaintext: true")
}

func TestAProcessReportsHowItEnded(t *testing.T) {
	ctx, cancel := context.WithTimeout(context.Background(), time.Minute)
	defer cancel()
	log := t.TempDir() + "/log"
	p := NewProcess("p", "", log, nil, []string{"sleep", "60"})
	require.NoError(t, p.Start())
	require.Error(t, p.Start(), "it runs already")
	require.NoError(t, p.Signal(syscall.SIGSTOP))
	require.Eventually(t, p.Stopped, time.Minute, 5*time.Millisecond)
	exit, err := p.Kill(ctx)
	require.NoError(t, err)
	require.Equal(t, syscall.SIGKILL, exit.Signal)
	require.ErrorIs(t, p.Signal(syscall.SIGKILL), ErrNotRunning)

	p = NewProcess("q", "", log, nil, []string{"sh", "-c", "echo said; exit 11"})
	require.NoError(t, p.Start())
	exit, err = p.Wait(ctx)
	require.NoError(t, err)
	require.Equal(t, 11, exit.Code)
	said, err := os.ReadFile(log)
	require.NoError(t, err)
	require.Contains(t, string(said), "said")
}

// A process may exit just before the signal, for example after a power cut of its volume. That is not a harness error.
// If the failed kill counted as a failed cut, the volume would stay dead for the rest of the run.
func TestAProcessThatEndsBeforeItsKillIsNotRunning(t *testing.T) {
	for range 50 {
		p := NewProcess("p", "", t.TempDir()+"/log", nil, []string{"true"})
		require.NoError(t, p.Start())
		var err error
		for err == nil {
			err = p.Signal(syscall.Signal(0))
		}
		require.ErrorIs(t, err, ErrNotRunning)
		_, err = p.Kill(t.Context())
		require.ErrorIs(t, err, ErrNotRunning)
		require.False(t, p.Running(), "it is reaped when Kill returns")
	}
}

// The mount point of an unmounted volume belongs to the machine's own file system.
func TestAVolumeThatIsNotMountedIsNeverTouched(t *testing.T) {
	v := &Volume{Mount: "/nowhere/that/exists"}
	require.ErrorContains(t, v.Shutdown(ShutdownDrop), "not mounted")
	require.ErrorContains(t, v.Sync(), "not mounted")
	_, err := v.Fill()
	require.ErrorContains(t, err, "not mounted")
}

func TestCleanRemovesTheDirectoriesOfEarlierRuns(t *testing.T) {
	// These tools list no namespaces and no loop devices, so the test leaves a running harness alone.
	tools := t.TempDir()
	for _, name := range []string{"ip", "losetup"} {
		require.NoError(t, os.WriteFile(filepath.Join(tools, name), []byte("#!/bin/sh\n"), 0o755))
	}
	t.Setenv("PATH", tools)
	t.Setenv("TMPDIR", t.TempDir())

	leftover := filepath.Join(WorkRoot(), "ab12")
	require.NoError(t, os.MkdirAll(leftover, 0o755))

	_, err := Clean(t.Context())
	require.NoError(t, err)
	require.NoDirExists(t, leftover)
}
