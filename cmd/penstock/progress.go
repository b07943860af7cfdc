package main

import (
	"fmt"
	"io"
	"os"
	"strings"
	"time"

	"penstock/internal/humanize"
)

const barWidth = 20

// progress is one line on a terminal's standard error, rewritten at most ten times a second. Anywhere else it is
// silent. It is not safe for concurrent use.
type progress struct {
	w     io.Writer // nil if standard error is not a terminal
	start time.Time
	last  time.Time // zero while no line is shown
}

func (a *app) progress() *progress {
	p := &progress{start: time.Now()}
	if isTerminal(a.stderr) {
		p.w = unescaped(a.stderr)
	}
	return p
}

// show redraws the line as a bar followed by text. A total of 0 means unknown, and omits the bar.
func (p *progress) show(done, total uint64, text string) {
	if p.w == nil || time.Since(p.last) < 100*time.Millisecond {
		return
	}
	p.last = time.Now()

	if total > 0 {
		part := min(1, float64(done)/float64(total))
		full := int(part * barWidth)
		text = fmt.Sprintf("%s%s %3d%% %s", strings.Repeat("█", full), strings.Repeat("░", barWidth-full), int(part*100), text)
	}

	// Truncate the text to the terminal's width, because a line that wraps cannot be rewritten.
	columns, _ := terminalSize(p.w)
	fmt.Fprintf(p.w, "\r\033[K%.*s", columns-1, sanitize(text))
}

func (p *progress) perSecond(n uint64) float64 {
	return float64(n) / max(time.Since(p.start).Seconds(), 1e-3)
}

// end removes the line. Call it before any other output.
func (p *progress) end() {
	if !p.last.IsZero() {
		fmt.Fprint(p.w, "\r\033[K")
		p.last = time.Time{}
	}
}

// reading wraps r so that the line shows how much has been read. The total is known only if r is a regular file.
func (p *progress) reading(verb string, r io.Reader) io.Reader {
	counted := &countedReader{from: r, progress: p, verb: verb}
	if f, ok := r.(*os.File); ok {
		counted.total = regularSize(f.Stat())
	}
	return counted
}

// regularSize returns the size from the result of a Stat call, or 0 if the call failed or the file is not regular.
func regularSize(info os.FileInfo, err error) uint64 {
	if err != nil || !info.Mode().IsRegular() {
		return 0
	}
	return uint64(info.Size())
}

type countedReader struct {
	from        io.Reader
	progress    *progress
	verb        string
	done, total uint64
}

func (r *countedReader) Read(b []byte) (int, error) {
	n, err := r.from.Read(b)
	r.done += uint64(n)
	r.progress.show(r.done, r.total, fmt.Sprintf("%s %s, %s/s", r.verb, humanize.Bytes(r.done), humanize.Bytes(uint64(r.progress.perSecond(r.done)))))
	return n, err
}

// progressBeside returns the progress of a command that streams its rows to w. It is silent unless w is a file. On a terminal the
// rows show the progress themselves, and the other end of a pipe may be a pager or a filter that prints on the same terminal.
func (a *app) progressBeside(w io.Writer) *progress {
	if isTerminal(w) || isPipe(w) {
		return &progress{}
	}
	return a.progress()
}
