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

	"penstock/jepsen/check"
)

// logs is one file with the log lines of all nodes and the steps, in the order of virtual time.
type logs struct {
	run *run
	mu  sync.Mutex
	out *bufio.Writer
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
	return slog.New(slog.NewTextHandler(lineWriter{l, host, life}, &slog.HandlerOptions{ReplaceAttr: dropNoise}))
}

type lineWriter struct {
	*logs
	host string
	life context.Context
}

func (w lineWriter) Write(p []byte) (int, error) {
	if line := string(p); w.life.Err() == nil {
		w.write(w.host, line)
		for part, state := range loggedStates {
			if strings.Contains(line, part) {
				w.run.reach(state)
			}
		}
		if strings.Contains(line, rewriteLine) {
			w.run.checkRewrite(w.host)
		}
		if strings.Contains(line, check.DifferenceLine) {
			w.run.violation(w.host, "it reports a difference: %s", line[strings.Index(line, "first="):len(line)-1])
		}
	}
	return len(p), nil
}
