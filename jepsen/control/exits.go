//go:build linux

package control

import (
	"sync"
	"syscall"
	"time"
)

// The exit codes of a node under the harness's faults.
const (
	ExitDamage     = 3  // log damage that cannot currently be repaired
	ExitDiskFault  = 10 // a write or fsync failed
	ExitWiped      = 11 // a wiped, foreign or restored directory
	ExitVersion    = 13 // data of another version
	ExitRemoved    = 15 // removed from the cluster
	ExitLateDamage = 17 // log damage that the next start repairs or cuts off

	exitDrainFailed = 14 // of a drain that SIGTERM began
)

// Final reports whether a supervisor leaves the node down after this exit, so that only an operator brings it back.
func (e Exit) Final() bool {
	return e.Code == ExitWiped || e.Code == ExitVersion || e.Code == ExitRemoved
}

// lingering extends an allowance after its withdrawal, because the fault may still end the process a moment later.
const lingering = 2 * time.Second

// allowances lists the exit codes expected from a node under the current faults.
type allowances struct {
	mu    sync.Mutex
	codes map[int]int       // code -> faults that allow it
	until map[int]time.Time // code -> when its withdrawn allowance expires
}

// Allow lets the node's process end by itself with these exit codes until the returned function is called.
func (n *Node) Allow(codes ...int) (withdraw func()) { return n.allowed.add(codes) }

// add allows the given exit codes until withdraw is called, and for the lingering period after that.
func (a *allowances) add(codes []int) (withdraw func()) {
	a.mu.Lock()
	defer a.mu.Unlock()

	if a.codes == nil {
		a.codes, a.until = map[int]int{}, map[int]time.Time{}
	}
	for _, c := range codes {
		a.codes[c]++
	}

	return sync.OnceFunc(func() {
		a.mu.Lock()
		defer a.mu.Unlock()
		for _, c := range codes {
			a.codes[c]--
			a.until[c] = time.Now().Add(lingering)
		}
	})
}

// expect reports whether a signal from the harness or an active fault explains the exit.
func (a *allowances) expect(e Exit) bool {
	if e.Signal != 0 {
		return e.Signal == syscall.SIGKILL && e.Sent[syscall.SIGKILL]
	}
	if e.Sent[syscall.SIGTERM] && (e.Code == 0 || e.Code == exitDrainFailed) {
		return true
	}

	a.mu.Lock()
	defer a.mu.Unlock()
	return a.codes[e.Code] > 0 || e.At.Before(a.until[e.Code])
}
