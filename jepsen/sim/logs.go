package main

import (
	"bufio"
	"context"
	"fmt"
	"hash"
	"hash/fnv"
	"log/slog"
	"os"
	"path/filepath"
	"regexp"
	"strings"
	"sync"
	"sync/atomic"

	"penstock/jepsen/check"
)

// logs is one file with the log lines of all nodes and the steps, in the order of virtual time.
type logs struct {
	run *run
	mu  sync.Mutex
	out *bufio.Writer
	// trace sums up the lines, each with the position of the schedule at that moment.
	trace hash.Hash64

	cue atomic.Pointer[cue]
}

// cue springs when a node logs a line, before that node goes on.
type cue struct {
	host, line string
	spring     func()
}

// Level implements slog.Leveler. Raft's lines are debug lines, so those are on while a cue waits.
func (l *logs) Level() slog.Level {
	if l.cue.Load() != nil {
		return slog.LevelDebug
	}
	return slog.LevelInfo
}

func newLogs(r *run) *logs {
	return &logs{
		run:   r,
		out:   bufio.NewWriter(made(os.Create(filepath.Join(r.dir, "nodes.log")))),
		trace: fnv.New64a(),
	}
}

// memoryAddress matches the pointers in some of Raft's lines, which differ between two runs.
var memoryAddress = regexp.MustCompile(`=0x[0-9a-f]{8,}`)

// write flushes each line, so that the file is complete after a panic.
func (l *logs) write(who, line string) {
	l.mu.Lock()
	defer l.mu.Unlock()

	line = memoryAddress.ReplaceAllLiteralString(line, "=POINTER")
	line = fmt.Sprintf("%9.4f %-3s %s\n", float64(l.run.clock.Now())/1e9, who, strings.TrimSpace(line))
	fmt.Fprint(l.trace, line, schedulePosition())
	fmt.Fprint(l.out, line)
	must(l.out.Flush())
}

// fingerprint returns a value that two runs share only if they have logged the same lines and made the same random choices.
func (l *logs) fingerprint() string {
	l.mu.Lock()
	defer l.mu.Unlock()
	return fmt.Sprintf("%016x", l.trace.Sum64()^schedulePosition())
}

// of returns the logger of one process. It falls silent when life ends.
func (l *logs) of(host string, life context.Context) *slog.Logger {
	dropNoise := func(_ []string, a slog.Attr) slog.Attr {
		if a.Key == slog.TimeKey || (a.Key == "node" && a.Value.String() == host) {
			return slog.Attr{}
		}
		return a
	}
	return slog.New(slog.NewTextHandler(lineWriter{l, host, life}, &slog.HandlerOptions{Level: l, ReplaceAttr: dropNoise}))
}

type lineWriter struct {
	*logs
	host string
	life context.Context
}

func (w lineWriter) Write(p []byte) (int, error) {
	if line := string(p); w.life.Err() == nil {
		w.write(w.host, line)
		if c := w.cue.Load(); c != nil && c.host == w.host && strings.Contains(line, c.line) && w.cue.CompareAndSwap(c, nil) {
			c.spring()
		}
		for part, state := range loggedStates {
			if strings.Contains(line, part) {
				w.run.reach(state)
			}
		}
		if strings.Contains(line, laterTermLine) {
			w.run.reach(laterTermFound)
		}
		if strings.Contains(line, rewriteLine) {
			w.run.checkRewrite(w.host)
		}
		if strings.Contains(line, forkLine) {
			w.run.backups.checkForkReport(w.host)
		}
		if strings.Contains(line, check.DifferenceLine) {
			w.run.violation(w.host, "it reports a difference: %s", line[strings.Index(line, "first="):len(line)-1])
		}
	}
	return len(p), nil
}
