package e2e

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"os/exec"
	"path/filepath"
	"strconv"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"penstock/client"
	"penstock/internal/testkit/launch"
	"penstock/internal/testkit/systems"
	"penstock/internal/testkit/testcluster"
	"penstock/internal/testkit/wait"
)

// I11: one fsync fails on the leader, then on a follower. The process exits with code 10, and acks resume.
// After its restart no acknowledged event is missing.
func TestFailedFsyncEndsOnlyThatNode(t *testing.T) {
	t.Parallel()
	g, w := tracedGroup(t)
	for _, leads := range []bool{true, false} {
		victim := g.follower()
		if leads {
			victim = g.leader()
		}

		strace(t, victim, "error=EIO:when=1")
		require.Equal(t, exitDisk, victim.WaitExit(), "%s", testcluster.Tail(victim.Log, 2000))
		ackAfter(t, w, time.Now())

		victim.Start()
		victim.WaitReady()
	}

	checkStored(t, g, "load", w.halt())
}

// An fsync on the leader takes 60 s. The leader falls silent after 500 ms, another node leads, and acks
// resume. The stalled process exits with code 10.
func TestHungFsyncOfTheLeaderBlocksNoOtherNode(t *testing.T) {
	systems.Only(t)
	t.Parallel()
	g, w := tracedGroup(t)
	victim := g.leader()

	trace, detach := strace(t, victim, "delay_enter=60s:when=1")
	wait.For(t, "a hung fsync", func() error {
		if !bytes.Contains([]byte(testcluster.Tail(trace, 1<<20)), []byte("fdatasync(")) {
			return fmt.Errorf("none yet")
		}
		return nil
	})

	hung := time.Now()
	took := ackAfter(t, w, hung.Add(50*time.Millisecond)) // acks from before the hang may still arrive
	t.Logf("next ack %s after the fsync hung", took.Round(time.Millisecond))
	require.NotEqual(t, victim, g.leader())

	wait.For(t, "the stalled node gives up", func() error {
		if !strings.Contains(testcluster.Tail(victim.Log, 1<<20), "exiting after a fatal error") {
			return errors.New("not yet")
		}
		return nil
	})
	detach() // a thread that strace delays cannot end before
	require.Equal(t, exitDisk, victim.WaitExit(), "%s", testcluster.Tail(victim.Log, 2000))

	victim.Start()
	victim.WaitReady()
	checkStored(t, g, "load", w.halt())
}

func tracedGroup(t *testing.T) (*group, *writers) {
	t.Helper()
	requireStrace(t)
	g := startGroup(t, options{})
	_, err := g.client().PutChannel(context.Background(), "load", channelSpec("load", ""), client.PutOptions{})
	require.NoError(t, err)
	w := startWriters(t, "load", g.addresses(), 8, 5)
	w.waitAcks(200)
	return g, w
}

// requireStrace skips the test if strace is missing or may not trace, as in some containers.
func requireStrace(t *testing.T) {
	t.Helper()
	if _, err := exec.LookPath("strace"); err != nil {
		t.Skip("there is no strace (Debian package strace)")
	}
	if out, err := exec.Command("strace", "-qq", "-e", "trace=fsync", "-e", "inject=fsync:error=EIO:when=1", "true").CombinedOutput(); err != nil {
		t.Skipf("strace may not trace here: %v: %s", err, out)
	}
}

// strace attaches to a running node and injects faults into its fsyncs. It ends with the node, with detach, or with the
// test. Its output file shows each call.
func strace(t *testing.T, p *process, inject string) (trace string, detach func()) {
	t.Helper()
	pid := p.Pid()
	trace = filepath.Join(p.g.cluster.Dir, "strace-"+p.ID+".txt")
	var stderr bytes.Buffer
	cmd := exec.Command("strace", "-f", "-o", trace, "-e", "trace=fsync,fdatasync", "-e", "inject=fsync,fdatasync:"+inject, "-p", strconv.Itoa(pid))
	cmd.Stderr = &stderr
	cmd.SysProcAttr = launch.DiesWithParent()
	require.NoError(t, cmd.Start())
	done := make(chan struct{})
	go func() { _ = cmd.Wait(); close(done) }()
	detach = func() {
		_ = cmd.Process.Kill()
		<-done
	}
	t.Cleanup(func() {
		detach()
		if t.Failed() {
			t.Logf("strace of %s: %s\n%s", p.ID, stderr.String(), testcluster.Tail(trace, 1000))
		}
	})
	return trace, detach
}

// ackAfter waits for an ack later than the given time, and returns the delay.
func ackAfter(t *testing.T, w *writers, since time.Time) time.Duration {
	t.Helper()
	wait.For(t, "an ack", func() error {
		if w.lastAck.Load() > since.UnixNano() {
			return nil
		}
		return fmt.Errorf("the last one came %s before", since.Sub(time.Unix(0, w.lastAck.Load())))
	})
	return time.Unix(0, w.lastAck.Load()).Sub(since)
}
