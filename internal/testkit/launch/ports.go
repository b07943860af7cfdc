package launch

import (
	"errors"
	"fmt"
	"math/rand/v2"
	"net"
	"sync"
	"syscall"
	"testing"
	"time"
)

// A port must stay free from the moment it is chosen until its process starts, and while that process restarts. The ports
// therefore lie below the range that the kernel uses for outgoing connections. Each program also takes them from blocks of
// its own, and keeps other programs out of a block by listening on its first port until it exits.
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

// FreePorts returns the first of n consecutive ports on 127.0.0.1 that no other caller gets, in any program. n must be
// below 200. It is safe for concurrent use.
func FreePorts(n int) (first int, err error) {
	ports.Lock()
	defer ports.Unlock()

	for {
		if ports.next+n > ports.end {
			if err := takeBlock(); err != nil {
				return 0, err
			}
			continue
		}

		first = ports.next
		ports.next += n
		if unused(first, n) {
			return first, nil
		}
	}
}

func takeBlock() error {
	for _, block := range rand.Perm(blocks) {
		first := firstPort + block*blockPorts
		if lock, err := net.Listen("tcp", Addr(first)); err == nil {
			ports.locks = append(ports.locks, lock)
			ports.next = first + 1
			ports.end = first + blockPorts
			return nil
		}
	}
	return errors.New("find free ports: all blocks are taken")
}

// unused reports whether all n ports refuse connections.
//
// It must not probe by listening. A process that another goroutine is starting holds a copy of every socket until it
// calls exec, so the probe itself could still occupy the port after it was closed.
func unused(first, n int) bool {
	for port := first; port < first+n; port++ {
		conn, err := net.DialTimeout("tcp", Addr(port), time.Second)
		if err == nil {
			_ = conn.Close()
		}
		if !errors.Is(err, syscall.ECONNREFUSED) {
			return false
		}
	}
	return true
}

// Addr returns the loopback address with that port.
func Addr(port int) string { return fmt.Sprintf("127.0.0.1:%d", port) }

// FreeAddrs returns the addresses of FreePorts(n).
func FreeAddrs(n int) ([]string, error) {
	first, err := FreePorts(n)
	if err != nil {
		return nil, err
	}

	all := make([]string, n)
	for i := range all {
		all[i] = Addr(first + i)
	}
	return all, nil
}

// Ports is FreePorts for a test.
func Ports(t testing.TB, n int) (first int) {
	t.Helper()
	first, err := FreePorts(n)
	if err != nil {
		t.Fatal(err)
	}
	return first
}

// FreeAddr returns the address of one free port, for a test.
func FreeAddr(t testing.TB) string {
	t.Helper()
	return Addr(Ports(t, 1))
}
