// Package bubble runs a test in virtual time, on a network in memory.
//
// Time passes only while all goroutines of the test are blocked, so a busy machine makes the test slower but never
// changes what it sees. Real files work and take no virtual time, but waiting on a real socket stops the clock.
//
// A harness gets its sockets from this package. Outside a bubble they are real, so one harness serves both kinds of test.
package bubble

import (
	"fmt"
	"regexp"
	"runtime"
	"strings"
	"testing"
	"testing/synctest"
	"time"
)

// windDown is the time that goroutines get to end after the last cleanup. For example, memberlist does not wait for a
// running probe, and net/http lingers on a closed connection.
const windDown = time.Minute

// Test runs f as synctest.Test does, so f cannot call t.Run or t.Parallel. A goroutine that outlives f fails the test.
func Test(t *testing.T, f func(*testing.T)) {
	t.Helper()
	leaksChecked := false
	defer func() {
		// synctest panics if a goroutine is left, and that would end all other tests too.
		if p := recover(); p != nil && !(leaksChecked && strings.HasPrefix(fmt.Sprint(p), "deadlock: main bubble goroutine has exited")) {
			panic(p)
		}
	}()

	synctest.Test(t, func(t *testing.T) {
		connect(t)
		t.Cleanup(func() {
			time.Sleep(windDown)
			synctest.Wait()
			if left := leaked(); len(left) > 0 && !t.Failed() {
				t.Errorf("goroutines outlive the test:\n\n%s", strings.Join(left, "\n\n"))
			}
			leaksChecked = true
		})
		f(t)
	})
}

// Run runs f as a subtest with a bubble of its own.
func Run(t *testing.T, name string, f func(*testing.T)) {
	t.Helper()
	t.Run(name, func(t *testing.T) { Test(t, f) })
}

var (
	bubbleOfStack = regexp.MustCompile(`synctest bubble \d+\b`)
	// These are the two goroutines of synctest itself, and the wait for a future that Raft left unresolved at its
	// shutdown (hashicorp/raft#498). Nothing can end that wait.
	noLeak = regexp.MustCompile(`(?m)^(internal/synctest\.Run|testing/synctest\.testingSynctestTest|github\.com/hashicorp/raft\.\(\*deferError\)\.Error)\(`)
)

// leaked returns the stacks of the other goroutines in the caller's bubble.
func leaked() (left []string) {
	stacks := strings.Split(allStacks(), "\n\n")
	own := bubbleOfStack.FindString(stacks[0])
	for _, stack := range stacks[1:] {
		if bubbleOfStack.FindString(stack) == own && !noLeak.MatchString(stack) {
			left = append(left, stack)
		}
	}
	return left
}

// allStacks returns the stacks of all goroutines, starting with the caller's.
func allStacks() string {
	for size := 1 << 20; ; size *= 2 {
		buf := make([]byte, size)
		if n := runtime.Stack(buf, true); n < size {
			return string(buf[:n])
		}
	}
}
