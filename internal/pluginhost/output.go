package pluginhost

import (
	"bytes"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"log/slog"
	"maps"
	"slices"
	"sync/atomic"
	"time"

	"golang.org/x/time/rate"

	"penstock/internal/untrusted"
)

const (
	// Lines above this rate are dropped. The burst holds a stack trace.
	linesPerSecond, lineBurst = 20, 200
	// Output above this rate ends the plugin, because reading it takes the node's CPU time.
	bytesPerSecond, byteBurst = 256 << 10, 1 << 20

	maxLine = 16 << 10

	// lastLineAge is the age up to which a line is quoted when the process exits. An older one is unlikely to explain the exit, and
	// may quote an event that has been erased (P14).
	lastLineAge = 5 * time.Second
)

var (
	errFlood  = errors.New("it floods its output with more than 256 KiB a second")
	errMemory = errors.New("more than its max_memory")
)

// output copies the lines of a process into the node's log.
type output struct {
	process      *Process
	secrets      *untrusted.Scrubber
	logger       *slog.Logger
	lines, bytes *rate.Limiter
	dropped      atomic.Int64
	last         atomic.Pointer[outputLine]
}

type outputLine struct {
	text untrusted.Text
	at   time.Time
}

func newOutput(p *Process, logger *slog.Logger) *output {
	return &output{
		process: p,
		secrets: p.secrets.ForLines(),
		logger:  logger,
		lines:   rate.NewLimiter(linesPerSecond, lineBurst),
		bytes:   rate.NewLimiter(bytesPerSecond, byteBurst),
	}
}

// log writes one line to the node's log. If the line is in the JSON format of log/slog, its level and message are used.
// Any other line is logged as it is.
func (o *output) log(line string) {
	if !o.lines.Allow() {
		o.dropped.Add(1)
		return
	}

	level := slog.LevelInfo
	var fields map[string]json.RawMessage
	if json.Unmarshal([]byte(line), &fields) == nil && fields["msg"] != nil {
		_ = json.Unmarshal(fields["level"], &level) // an unknown level stays info
		line = unquote(fields["msg"])
		for _, key := range slices.Sorted(maps.Keys(fields)) {
			if key != "msg" && key != "level" && key != "time" && len(line) < maxText {
				line += " " + key + "=" + unquote(fields[key])
			}
		}
	}

	// Remember the last line for the exit error, but keep a panic message rather than the stack trace that follows it.
	text := oneLine(o.secrets, line)
	last, _ := o.recentLine()
	if !bytes.HasPrefix(last.Bytes(), []byte("panic: ")) {
		o.last.Store(&outputLine{text, time.Now()})
	}

	attrs := []any{"text", text.For(true)}
	if n := o.dropped.Swap(0); n > 0 {
		attrs = append(attrs, "lines_dropped", n)
	}
	o.logger.Log(context.Background(), level, "plugin output", attrs...)
}

func unquote(value json.RawMessage) (text string) {
	if json.Unmarshal(value, &text) != nil {
		return string(value)
	}
	return text
}

// recentLine returns the remembered line, unless it is older than lastLineAge.
func (o *output) recentLine() (text untrusted.Text, ok bool) {
	last := o.last.Load()
	if last == nil || time.Since(last.at) > lastLineAge {
		return untrusted.Text{}, false
	}
	return last.text, true
}

// withLastLine adds the last line of recent output to the error that reports the exit of the process.
func (o *output) withLastLine(exit error) error {
	if last, ok := o.recentLine(); ok {
		return last.Quote(fmt.Errorf("%w after some output", exit))
	}
	return exit
}

// stream returns a writer that passes each line to handle. One goroutine may use it.
func (o *output) stream(handle func(line string)) io.Writer {
	return &lineWriter{output: o, handle: handle}
}

type lineWriter struct {
	output *output
	handle func(string)
	line   []byte
}

func (w *lineWriter) Write(b []byte) (int, error) {
	if !w.output.bytes.AllowN(time.Now(), len(b)) {
		w.output.process.end(errFlood)
		return 0, errFlood
	}

	for part := range bytes.Lines(b) {
		text, complete := bytes.CutSuffix(part, []byte("\n"))
		w.line = append(w.line, text[:min(len(text), maxLine-len(w.line))]...)
		if complete && len(w.line) > 0 {
			w.handle(string(w.line))
			w.line = w.line[:0]
		}
	}
	return len(b), nil
}
