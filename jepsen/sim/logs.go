package main

import (
	"bufio"
	"context"
	"fmt"
	"log/slog"
	"os"
	"path/filepath"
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
	return &logs{run: r, out: bufio.NewWriter(made(os.Create(filepath.Join(r.dir, "nodes.log"))))}
}

// write flushes each line, so that the file is complete after a panic.
func (l *logs) write(who, line string) {
	l.mu.Lock()
	defer l.mu.Unlock()
	fmt.Fprintf(l.out, "%9.4f %-3s %s\n", float64(l.run.clock.Now())/1e9, who, strings.TrimSpace(line))
	must(l.out.Flush())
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
