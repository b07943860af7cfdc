//go:build linux

package nemesis

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"time"

	"penstock/jepsen/control"
	"penstock/jepsen/history"
)

const (
	idleAfter       = 750 * time.Millisecond // longer than the linger of every emitter
	idleTimeout     = 3 * time.Second
	syncHang        = 2 * time.Second // outlasts the power cut; short, because strace holds the killed node until then
	responseTimeout = time.Second     // a correct leader never responds, so every run waits this long
)

// powerUnsynced loses an acknowledged event if the leader counts its own copy before its fsync (I1). The event
// reaches the smallest majority, and the leader loses its copy. The leader and the other followers then form a
// majority without the event.
func powerUnsynced(ctx context.Context, a *Action) error {
	if err := a.Healthy(ctx); err != nil {
		return err
	}

	a.HoldWriters(true)
	defer a.HoldWriters(false)
	awaitIdleLog(ctx, a)

	a.Nodes = a.hosts(true)
	majority := len(a.Nodes)/2 + 1
	leader, reached, late := a.Nodes[0], a.Nodes[:majority], a.Nodes[majority:]
	a.later(func(ctx context.Context) error { return restartAll(ctx, a, a.Nodes) })
	if err := cutAll(ctx, a, late, control.ShutdownDrop); err != nil {
		return err
	}

	if err := writeUnsynced(ctx, a, leader); err != nil {
		return err
	}
	if err := cutAll(ctx, a, reached, control.ShutdownDrop); err != nil {
		return err
	}

	a.HoldWriters(false)
	if err := restartAll(ctx, a, append([]*control.Node{leader}, late...)); err != nil {
		return err
	}
	if err := a.Write(ctx, leader.Host); err != nil {
		return err
	}

	if trace, _ := os.ReadFile(a.traceFile()); !bytes.Contains(trace, []byte("sync(")) {
		return errors.New("no call was delayed")
	}
	a.confirm("%s lost power before an fsync, and committed again without %d of its followers", leader.Host, majority-1)
	return nil
}

// awaitIdleLog gives the emitters time to commit their last results. A busy log hides the bug, because Raft
// commits nothing while its next write waits for the running fsync.
func awaitIdleLog(ctx context.Context, a *Action) {
	for end := time.Now().Add(idleTimeout); time.Now().Before(end); {
		before := a.Applied()
		if sleep(ctx, idleAfter) != nil || a.Applied() == before {
			return
		}
	}
	a.log(history.Note, "the log is still busy after %v", idleTimeout)
}

// writeUnsynced makes the leader's fsyncs hang before they begin, and sends it one event. The checkers judge the response.
func writeUnsynced(ctx context.Context, a *Action, leader *control.Node) error {
	if _, err := a.trace(leader, fmt.Sprintf("delay_enter=%d", syncHang.Microseconds())); err != nil {
		return err
	}

	for !traced(leader.Process.PID()) {
		if err := sleep(ctx, 5*time.Millisecond); err != nil {
			return fmt.Errorf("attach strace to %s: %w", leader.Host, err)
		}
	}

	ctx, cancel := context.WithTimeout(ctx, responseTimeout)
	defer cancel()
	a.log(history.Note, "acknowledged while the fsyncs of %s hang: %v", leader.Host, a.Write(ctx, leader.Host) == nil)
	return nil
}

// traced reports whether every thread of a process has a tracer.
func traced(pid int) bool {
	threads, _ := filepath.Glob(fmt.Sprintf("/proc/%d/task/*/status", pid))
	return !slices.ContainsFunc(threads, func(path string) bool {
		status, _ := os.ReadFile(path) // a thread that has ended needs no tracer
		return bytes.Contains(status, []byte("TracerPid:\t0\n"))
	})
}

func restartAll(ctx context.Context, a *Action, nodes []*control.Node) error {
	return each(nodes, func(n *control.Node) error { return restart(ctx, a, n) })
}
