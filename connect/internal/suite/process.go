package suite

import (
	"errors"
	"fmt"
	"math/rand/v2"
	"net"
	"os"
	"os/exec"
	"path/filepath"
	"sync"
	"syscall"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
)

// waitTimeout bounds every wait. It is long, because the tests must hold on a loaded machine.
const waitTimeout = 90 * time.Second

// Eventually retries f until it returns nil.
func Eventually(t testing.TB, what string, f func() error) {
	t.Helper()
	deadline := time.Now().Add(waitTimeout)
	for err := f(); err != nil; err = f() {
		if time.Now().After(deadline) {
			t.Fatalf("waited %s for %s: %v", waitTimeout, what, err)
		}
		time.Sleep(50 * time.Millisecond)
	}
}

// Test ports lie below the ephemeral range, so that an outgoing connection cannot take one while its server is down. The
// core module's tests may run at the same time, so both allocate ports in blocks, and reserve a block by listening on its
// first port.
const (
	firstPort  = 10_000
	blockPorts = 200
	blocks     = 110
)

var ports struct {
	sync.Mutex
	locks     []net.Listener // referenced, because the garbage collector would close them
	next, end int            // the unused rest of the newest block
}

// FreeAddr returns a loopback address that no other test gets, in any program.
func FreeAddr(t testing.TB) (addr string) {
	ports.Lock()
	defer ports.Unlock()

	Eventually(t, "a free port", func() error {
		if ports.next == ports.end {
			first := firstPort + rand.IntN(blocks)*blockPorts
			lock, err := net.Listen("tcp", fmt.Sprintf("127.0.0.1:%d", first))
			if err != nil {
				return err
			}
			ports.locks = append(ports.locks, lock)
			ports.next = first + 1
			ports.end = first + blockPorts
		}

		addr = fmt.Sprintf("127.0.0.1:%d", ports.next)
		ports.next++

		// Probe by connecting. A listener could outlive its Close in a process that another test is just starting.
		conn, err := net.DialTimeout("tcp", addr, time.Second)
		if errors.Is(err, syscall.ECONNREFUSED) {
			return nil
		}
		if err != nil {
			return err
		}
		_ = conn.Close()
		return fmt.Errorf("%s is in use", addr)
	})
	return addr
}

// Binary finds a program beside PENSTOCK_BINARY, or else in PATH.
func Binary(t testing.TB, name string) string {
	t.Helper()
	path, err := exec.LookPath(filepath.Join(filepath.Dir(os.Getenv("PENSTOCK_BINARY")), name))
	if err != nil {
		path, err = exec.LookPath(name)
	}
	require.NoError(t, err, "make test-connect builds %s and sets PENSTOCK_BINARY", name)
	return path
}

// Installed returns the directory into which tools/servers/install.sh has put a server.
func Installed(t testing.TB, name string) string {
	t.Helper()
	dir, err := filepath.EvalSymlinks(filepath.Join(filepath.Dir(os.Getenv("PENSTOCK_BINARY")), "servers", name))
	require.NoError(t, err, "make test-connect installs %s and sets PENSTOCK_BINARY", name)
	return dir
}

// Process is a server that a test can crash and start again. It never outlives the test.
type Process struct {
	// Set these before Start.
	Env   []string
	User  *syscall.Credential
	Crash syscall.Signal // the signal that Stop sends

	t    testing.TB
	argv []string
	log  string
	cmd  *exec.Cmd
}

// NewProcess creates a process without starting it. If the test fails, the end of the process's output is printed.
func NewProcess(t testing.TB, argv ...string) *Process {
	p := &Process{Crash: syscall.SIGKILL, t: t, argv: argv, log: filepath.Join(t.TempDir(), "log")}
	t.Cleanup(func() {
		p.Stop()
		if log := p.Log(); t.Failed() {
			t.Logf("output of %s:\n%s", argv[0], log[max(0, len(log)-2500):])
		}
	})
	return p
}

// Start starts the process, and does not wait until it is ready.
func (p *Process) Start() {
	log, err := os.OpenFile(p.log, os.O_CREATE|os.O_APPEND|os.O_WRONLY, 0o600)
	require.NoError(p.t, err)
	defer log.Close()

	cmd := exec.Command(p.argv[0], p.argv[1:]...)
	cmd.Dir = "/"
	cmd.Env = append(os.Environ(), p.Env...)
	cmd.Stdout = log
	cmd.Stderr = log
	cmd.SysProcAttr = &syscall.SysProcAttr{Pdeathsig: p.Crash, Credential: p.User}

	require.NoError(p.t, cmd.Start())
	p.cmd = cmd
}

// Stop crashes the process if it runs, and waits for its end.
func (p *Process) Stop() {
	if p.cmd == nil {
		return
	}
	_ = p.cmd.Process.Signal(p.Crash)
	_ = p.cmd.Wait()
	p.cmd = nil
}

// Signal sends a signal to the running process.
func (p *Process) Signal(signal syscall.Signal) { require.NoError(p.t, p.cmd.Process.Signal(signal)) }

// Log returns the output of all runs.
func (p *Process) Log() string {
	b, _ := os.ReadFile(p.log)
	return string(b)
}

// children returns the ids of the processes that p started and that still run.
func (p *Process) children() (pids []int) {
	files, _ := filepath.Glob("/proc/[0-9]*/stat")
	for _, file := range files {
		var pid, parent int
		var name, state string
		stat, _ := os.ReadFile(file)
		_, err := fmt.Sscan(string(stat), &pid, &name, &state, &parent)
		if err == nil && p.cmd != nil && parent == p.cmd.Process.Pid && state != "Z" {
			pids = append(pids, pid)
		}
	}
	return pids
}
