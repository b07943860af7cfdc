package main

import (
	"fmt"
	"io"
	"os"
	"strings"
	"time"

	"penstock/internal/words"
)

const barWidth = 20

// progress is one line on a terminal's standard error, rewritten at most ten times a second. Anywhere else it is
// silent. It is not safe for concurrent use.
type progress struct {
	w     io.Writer // nil: no terminal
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

// show has a bar before the text, unless the total is 0, which means unknown.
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
	columns, _ := sizeOf(p.w)
	fmt.Fprintf(p.w, "\r\033[K%.*s", columns-1, plain(text)) // a line that wraps cannot be rewritten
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

// reading shows how much of r was read. It knows the total if r is a regular file.
func (p *progress) reading(verb string, r io.Reader) io.Reader {
	counted := &countedReader{from: r, progress: p, verb: verb}
	if f, ok := r.(*os.File); ok {
		counted.total = regularSize(f.Stat())
	}
	return counted
}

// regularSize takes the result of a Stat, and returns 0 if that has no size.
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
	r.progress.show(r.done, r.total, fmt.Sprintf("%s %s, %s/s", r.verb, words.Bytes(r.done), words.Bytes(uint64(r.progress.perSecond(r.done)))))
	return n, err
}
