package main

import (
	"fmt"
	"io"
	"io/fs"
	"os"
	"unicode"
	"unicode/utf8"

	"golang.org/x/sys/unix"
)

// escaper writes characters that could control a terminal as \uXXXX. Standard output and standard error go
// through it, because most commands print text from producers, destinations or unknown servers. The escape is
// the one of JSON, so JSON output keeps its meaning. A Write must not end inside a character.
type escaper struct{ raw io.Writer }

func (e escaper) Write(p []byte) (int, error) {
	safe := make([]byte, 0, len(p))
	for _, r := range string(p) { // an invalid byte, such as an 8-bit CSI, becomes U+FFFD
		if controlsTerminal(r) {
			safe = fmt.Appendf(safe, `\u%04x`, r)
		} else {
			safe = utf8.AppendRune(safe, r)
		}
	}
	if _, err := e.raw.Write(safe); err != nil {
		return 0, err
	}
	return len(p), nil
}

// controlsTerminal reports whether r can move the cursor, start an escape sequence or reorder text.
func controlsTerminal(r rune) bool {
	return r != '\n' && r != '\t' && unicode.In(r, unicode.Cc, unicode.Bidi_Control, unicode.Zl, unicode.Zp)
}

// unescaped returns the writer behind an escaper.
func unescaped(w io.Writer) io.Writer {
	if e, ok := w.(escaper); ok {
		return e.raw
	}
	return w
}

// isTerminal takes a reader or a writer.
func isTerminal(stream any) bool {
	if w, ok := stream.(io.Writer); ok {
		stream = unescaped(w)
	}
	f, ok := stream.(interface{ Stat() (fs.FileInfo, error) })
	if !ok {
		return false
	}
	info, err := f.Stat()
	return err == nil && info.Mode()&fs.ModeCharDevice != 0
}

// sizeOf returns the size of a terminal, or a usual one if it is not known.
func sizeOf(w io.Writer) (columns, rows int) {
	if f, ok := unescaped(w).(*os.File); ok {
		if size, err := unix.IoctlGetWinsize(int(f.Fd()), unix.TIOCGWINSZ); err == nil && size.Col > 0 && size.Row > 0 {
			return int(size.Col), int(size.Row)
		}
	}
	return tableWidth, 24
}

// payloadOut is standard output for events. A file or a pipe gets them byte for byte.
func (a *app) payloadOut() io.Writer {
	if isTerminal(a.stdout) {
		return a.stdout
	}
	return unescaped(a.stdout)
}
