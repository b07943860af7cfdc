package hraft

import (
	"context"
	"io"
	"log"
	"log/slog"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"github.com/hashicorp/go-hclog"
)

// Logger forwards Raft's log lines to slog. Raft's warnings become debug lines, because the cluster logs
// state changes itself. Its errors become warnings, limited to one per message in five seconds. During
// shutdown, errors about peers are not warnings, because the peers may be stopping too.
type Logger struct {
	logger *slog.Logger
	name   string
	args   []any
	recent *recentLines
	Leaves *atomic.Bool // set when this node is stopping
}

// closing lists the messages that only report a closed connection.
var closing = map[string]bool{
	"failed to decode incoming command": true,
	"failed to flush response":          true,
	"failed to accept connection":       true,
}

// lostQuorum is the one warning of Raft that stays a warning. Nothing else tells the operator why the leader stepped down.
const lostQuorum = "failed to contact quorum of nodes, stepping down"

// ofPeer reports whether the arguments of a log line name another node.
func ofPeer(args []any) bool {
	for i := 0; i < len(args); i += 2 {
		if args[i] == "peer" || args[i] == "target" {
			return true
		}
	}
	return false
}

type recentLines struct {
	mu   sync.Mutex
	last map[string]time.Time
}

// NewLogger passes the library's lines on to l.
func NewLogger(l *slog.Logger) *Logger {
	return &Logger{
		logger: l.With("part", "raft"),
		name:   "raft",
		recent: &recentLines{last: map[string]time.Time{}},
		Leaves: new(atomic.Bool),
	}
}

func (r *recentLines) allow(msg string) bool {
	r.mu.Lock()
	defer r.mu.Unlock()

	now := time.Now()
	if now.Sub(r.last[msg]) < 5*time.Second || len(r.last) > 1000 {
		return false
	}
	r.last[msg] = now
	return true
}

// Log implements hclog.Logger.
func (l *Logger) Log(level hclog.Level, msg string, args ...any) {
	slogLevel := slog.LevelDebug
	if level >= hclog.Error {
		withheld := slices.ContainsFunc(args, isRetired) || slices.ContainsFunc(args, isDeposed)
		expected := closing[msg] || withheld || (l.Leaves.Load() && ofPeer(args))
		if !expected {
			slogLevel = slog.LevelWarn
		}
	}
	if msg == lostQuorum && !l.Leaves.Load() {
		slogLevel = slog.LevelWarn
	}

	if !l.logger.Enabled(context.Background(), slogLevel) || (slogLevel > slog.LevelDebug && !l.recent.allow(msg)) {
		return
	}

	for i, a := range args {
		if f, ok := a.(hclog.Format); ok && len(f) > 1 {
			args[i] = f[1]
		}
	}
	l.logger.Log(context.Background(), slogLevel, msg, append(append([]any{}, l.args...), args...)...)
}

// The rest of hclog.Logger.

func (l *Logger) Trace(string, ...any)          {}
func (l *Logger) Debug(msg string, args ...any) { l.Log(hclog.Debug, msg, args...) }
func (l *Logger) Info(msg string, args ...any)  { l.Log(hclog.Info, msg, args...) }
func (l *Logger) Warn(msg string, args ...any)  { l.Log(hclog.Warn, msg, args...) }
func (l *Logger) Error(msg string, args ...any) { l.Log(hclog.Error, msg, args...) }
func (l *Logger) IsTrace() bool                 { return false }
func (l *Logger) IsDebug() bool                 { return true }
func (l *Logger) IsInfo() bool                  { return true }
func (l *Logger) IsWarn() bool                  { return true }
func (l *Logger) IsError() bool                 { return true }
func (l *Logger) ImpliedArgs() []any            { return l.args }
func (l *Logger) Name() string                  { return l.name }
func (l *Logger) SetLevel(hclog.Level)          {}
func (l *Logger) GetLevel() hclog.Level         { return hclog.Debug }

func (l *Logger) With(args ...any) hclog.Logger {
	c := *l
	c.args = append(append([]any{}, l.args...), args...)
	return &c
}

func (l *Logger) Named(name string) hclog.Logger      { return l.With("part", name) }
func (l *Logger) ResetNamed(name string) hclog.Logger { return l.With("part", name) }

func (l *Logger) StandardLogger(*hclog.StandardLoggerOptions) *log.Logger {
	return log.New(l.StandardWriter(nil), "", 0)
}

func (l *Logger) StandardWriter(*hclog.StandardLoggerOptions) io.Writer { return io.Discard }
