package e2e

import (
	"bufio"
	"bytes"
	"context"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"strconv"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"penstock/client"
	"penstock/internal/testkit/systems"
	"penstock/internal/testkit/testcluster"
	"penstock/internal/testkit/wait"
)

// The last record of a node's log is half written (zeros from some byte on), truncated, or has a flipped bit. The
// node returns with all acknowledged events, and never loops over the record. It stops cleanly after
// SIGTERM, even while it waits for its peers. TestEachTruncationOfALogIsClassified in package wal covers every byte
// offset.
func TestNodeRecoversFromATornOrTruncatedLog(t *testing.T) {
	systems.Only(t)
	t.Parallel()
	g := startGroup(t, options{})
	c := g.client()
	_, err := c.PutChannel(context.Background(), "torn", channelSpec("torn", ""), client.PutOptions{})
	require.NoError(t, err)
	w := startWriters(t, "torn", g.addresses(), 4, 5)
	w.waitAcks(200)

	for i := range scale(t, 30, 2) {
		for _, what := range []string{"zeros", "cut", "flipped"} {
			p := g.follower()
			p.Kill()

			path, from, end := lastBatch(t, p)
			at := from + 40 + int64(i*131)%(end-from-40)
			switch what {
			case "zeros":
				overwriteWith(t, path, at, make([]byte, end-at))
			case "cut":
				require.NoError(t, os.Truncate(path, at))
			case "flipped":
				flipBit(t, path, at)
			}

			began := time.Now()
			p.Start()
			p.WaitReady()
			t.Logf("%s at byte %d of [%d,%d): ready after %s", what, at, from, end, time.Since(began).Round(time.Millisecond))
			w.waitAcks(30)
		}
	}

	acked := w.halt()
	checkStored(t, g, "torn", acked)

	// The node is alone, and only its peers can repair the damage. It waits, logs the reason, and stops on a signal.
	for _, p := range g.nodes {
		require.Equal(t, 0, p.Terminate())
	}

	p := g.nodes[0]
	path, at := activeBit(t, p, 0)
	flipBit(t, path, at)
	p.Start()
	wait.For(t, "the node logs why it waits", func() error {
		err := p.Client().Ready(context.Background())
		if err == nil || !strings.Contains(err.Error(), "waiting for") {
			return fmt.Errorf("ready: %w", err)
		}
		return nil
	})

	require.Equal(t, 0, p.Terminate())

	for _, p := range g.nodes {
		p.Start()
	}
	for _, p := range g.nodes {
		p.WaitReady()
	}
	checkStored(t, g, "torn", acked)
}

// Zeros at the end of the log, empty side files, and a zeroed page in a key-value store. The node rebuilds derived
// files. If the file holds its identity or vote, it names the file and exits with code 10. It never panics
// or shows empty events. With the file restored, its state equals that of its peers.
func TestZeroedAndEmptyFilesAreRepairedOrRejectedByName(t *testing.T) {
	systems.Only(t)
	t.Parallel()
	g := startGroup(t, options{})
	c := g.client()
	_, err := c.PutChannel(context.Background(), "zeros", channelSpec("zeros", ""), client.PutOptions{})
	require.NoError(t, err)
	w := startWriters(t, "zeros", g.addresses(), 4, 5)
	w.waitAcks(300)

	zeroTail := func(size int64) func(*testing.T, *process) {
		return func(t *testing.T, p *process) {
			paths := segments(t, p)
			path := paths[len(paths)-1]
			end := writtenTo(t, path)
			at := max(4096, end-size)
			overwriteWith(t, path, at, make([]byte, end-at))
		}
	}

	empty := func(name string) func(*testing.T, *process) {
		return func(t *testing.T, p *process) { require.NoError(t, os.Truncate(filepath.Join(p.DataDir, name), 0)) }
	}

	zeroPages := func(name string) func(*testing.T, *process) {
		return func(t *testing.T, p *process) {
			path := filepath.Join(p.DataDir, name)
			info, err := os.Stat(path)
			require.NoError(t, err)
			overwriteWith(t, path, 2*4096, make([]byte, max(4096, info.Size()-2*4096))) // some pages are free: all of them
		}
	}

	for _, k := range []struct {
		name   string
		damage func(*testing.T, *process)
		file   string // that is rejected by its name; "" when the node comes back by itself
	}{
		{"4 KiB of zeros at the end of the log", zeroTail(4 << 10), ""},
		{"64 KiB of zeros at the end of the log", zeroTail(64 << 10), ""},
		{"the log's mark empty", empty("wal/mark"), ""},
		{"pages of zeros in the checkpoint", zeroPages("fsm.db"), ""},
		{"identity empty", empty("identity"), "identity"},
		{"peers empty", empty("peers"), "peers"},
		{"stable store empty", empty("stable.db"), "stable.db"},
		{"pages of zeros in the stable store", zeroPages("stable.db"), "stable.db"},
	} {
		p := g.follower()
		p.Kill()
		var saved []byte
		if k.file != "" {
			saved, err = os.ReadFile(filepath.Join(p.DataDir, k.file))
			require.NoError(t, err)
		}

		k.damage(t, p)
		p.Start()
		if k.file != "" {
			require.Equal(t, exitDisk, p.WaitExit(), "%s: %s", k.name, testcluster.Tail(p.Log, 2000))
			require.Contains(t, testcluster.Tail(p.Log, 3000), filepath.Join(p.DataDir, k.file), k.name)
			require.NoError(t, os.WriteFile(filepath.Join(p.DataDir, k.file), saved, 0o600))
			p.Start()
		}

		p.WaitReady()
		require.NotContains(t, testcluster.Tail(p.Log, 1<<20), "panic:", k.name)
		w.waitAcks(30)
	}

	acked := w.halt()
	stored := checkStored(t, g, "zeros", acked)
	w.mu.Lock()
	defer w.mu.Unlock()
	for _, s := range stored {
		require.True(t, w.mu.sent[s.id], "an event that was never sent: %q", s.id)
	}
}

// Between each request and its 200, strace must see at least two of three nodes complete an fdatasync of the log. The
// jepsen nemeses power-all and power-some cover the other half of the promise: all nodes lose their unsynced data at once.
func TestEachAckFollowsAnFsyncOnAMajority(t *testing.T) {
	t.Parallel()
	requireStrace(t)
	g := startGroup(t, options{})
	_, err := g.client().PutChannel(context.Background(), "synced", channelSpec("synced", ""), client.PutOptions{})
	require.NoError(t, err)

	var traces []string
	var detach []func()
	for _, p := range g.nodes {
		path, end := straceWith(t, p, "-ttt", "-T", "-y", "-e", "trace=fdatasync")
		traces, detach = append(traces, path), append(detach, end)
	}

	c := g.leader().Client()
	type span struct{ from, to time.Time }
	var acks []span
	for i := range scale(t, 500, 60) {
		from := time.Now()
		_, err := c.Send(context.Background(), "synced", batch("b32", i, 1), batchType, client.SendOptions{})
		if err == nil {
			acks = append(acks, span{from, time.Now()})
		}
	}
	require.NotEmpty(t, acks)

	for _, end := range detach {
		end()
	}
	var syncs [][]time.Time
	for _, path := range traces {
		syncs = append(syncs, syncedAt(t, path))
	}

	for _, a := range acks {
		nodes := 0
		for _, list := range syncs {
			for _, at := range list {
				if at.After(a.from) && at.Before(a.to) {
					nodes++
					break
				}
			}
		}
		require.GreaterOrEqual(t, nodes, 2, "acknowledged at %s, sent at %s, and synced on %d nodes in between", a.to, a.from, nodes)
	}
	t.Logf("%d acknowledgements, each behind an fdatasync of two logs", len(acks))
}

// A follower, then the leader, loses its disk and starts under the same id. It exits with code 11 and names the
// remedy, while the other two go on accepting events. No event is lost, and the node returns once it has its disk back.
func TestAWipedNodeUnderItsOldIdIsRejectedWithTheRemedy(t *testing.T) {
	systems.Only(t)
	t.Parallel()
	g := startGroup(t, options{})
	c := g.client()
	_, err := c.PutChannel(context.Background(), "wiped", channelSpec("wiped", ""), client.PutOptions{})
	require.NoError(t, err)
	w := startWriters(t, "wiped", g.addresses(), 4, 5)
	w.waitAcks(300)

	for round := range scale(t, 20, 2) {
		victim := g.follower()
		if round%2 == 1 {
			victim = g.leader()
		}

		victim.Kill()
		kept := victim.DataDir + ".kept"
		require.NoError(t, os.Rename(victim.DataDir, kept))

		victim.Start()
		require.Equal(t, exitForeign, victim.WaitExit(), "%s", testcluster.Tail(victim.Log, 2000))
		require.Contains(t, testcluster.Tail(victim.Log, 4000), "bring the node back under a new id")
		require.NotContains(t, testcluster.Tail(victim.Log, 1<<20), "panic:")
		w.waitAcks(50)

		// With its original disk, the node is accepted again.
		require.NoError(t, os.RemoveAll(victim.DataDir))
		require.NoError(t, os.Rename(kept, victim.DataDir))
		victim.Start()
		victim.WaitReady()
	}

	acked := w.halt()
	checkStored(t, g, "wiped", acked)
}

// lastBatch locates the last written block of the active segment.
func lastBatch(t *testing.T, p *process) (path string, from, end int64) {
	t.Helper()
	paths := segments(t, p)
	path = paths[len(paths)-1]
	end = writtenTo(t, path)
	if end <= 4096 {
		path = paths[len(paths)-2]
		end = writtenTo(t, path)
	}
	return path, end - 4096, end
}

func overwriteWith(t *testing.T, path string, at int64, b []byte) {
	t.Helper()
	f, err := os.OpenFile(path, os.O_RDWR, 0)
	require.NoError(t, err)
	defer f.Close()
	_, err = f.WriteAt(b, at)
	require.NoError(t, err)
	require.NoError(t, f.Sync())
}

// straceWith attaches strace with options to a running node. detach releases the node.
func straceWith(t *testing.T, p *process, options ...string) (trace string, detach func()) {
	t.Helper()
	pid := p.Pid()
	trace = filepath.Join(p.g.cluster.Dir, "strace-"+p.ID+".txt")
	cmd := exec.Command("strace", append([]string{"-f", "-o", trace, "-p", strconv.Itoa(pid)}, options...)...)
	stderr, err := cmd.StderrPipe()
	require.NoError(t, err)
	require.NoError(t, cmd.Start())
	attached, done := make(chan struct{}), make(chan struct{})
	go func() {
		defer close(done)
		first := true
		for s := bufio.NewScanner(stderr); s.Scan(); {
			if first && strings.Contains(s.Text(), "attached") {
				first = false
				close(attached)
			}
		}
		_ = cmd.Wait()
	}()
	select {
	case <-attached:
	case <-time.After(time.Minute):
		require.FailNow(t, "strace does not attach")
	}
	ended := false
	detach = func() {
		if !ended {
			ended = true
			_ = cmd.Process.Signal(os.Interrupt)
			<-done
		}
	}
	t.Cleanup(detach)
	return trace, detach
}

var (
	wholeCall   = regexp.MustCompile(`^\d+ +(\d+\.\d+) fdatasync\(\d+<([^>]*)>\) += 0 <(\d+\.\d+)>`)
	begunCall   = regexp.MustCompile(`^(\d+) +\d+\.\d+ fdatasync\(\d+<([^>]*)> <unfinished`)
	resumedCall = regexp.MustCompile(`^(\d+) +(\d+\.\d+) <\.\.\. fdatasync resumed>\) += 0`)
)

// syncedAt returns the completion times of the fdatasyncs on log segments.
func syncedAt(t *testing.T, trace string) (at []time.Time) {
	t.Helper()
	b, err := os.ReadFile(trace)
	require.NoError(t, err)
	unix := func(s string) time.Time {
		v, err := strconv.ParseFloat(s, 64)
		require.NoError(t, err)
		return time.UnixMicro(int64(v * 1e6))
	}
	begun := map[string]string{}
	for line := range bytes.Lines(b) {
		l := string(line)
		if m := wholeCall.FindStringSubmatch(l); m != nil && strings.Contains(m[2], "/wal/") {
			took, err := strconv.ParseFloat(m[3], 64)
			require.NoError(t, err)
			at = append(at, unix(m[1]).Add(time.Duration(took*1e9)))
		} else if m := begunCall.FindStringSubmatch(l); m != nil {
			begun[m[1]] = m[2]
		} else if m := resumedCall.FindStringSubmatch(l); m != nil && strings.Contains(begun[m[1]], "/wal/") {
			at = append(at, unix(m[2]))
		}
	}
	require.NotEmpty(t, at, "no fdatasync of the log in %s:\n%s", trace, testcluster.Tail(trace, 1000))
	return at
}
