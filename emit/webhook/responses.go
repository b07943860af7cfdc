package webhook

import (
	"bufio"
	"bytes"
	"errors"
	"io"
	"math"
	"strconv"
)

// responseReader passes the responses on a connection to net/http, and drops the bytes between them.
//
// Some servers send a body behind a 204, or more than their Content-Length. On a kept connection net/http takes
// these bytes for the next response. That request then fails, although the destination has accepted it.
//
// The reader only finds the end of each response (RFC 9112, section 6.3). net/http still checks it, and closes the
// connection if it is malformed.
type responseReader struct {
	in *bufio.Reader

	line    []byte // read, and not yet passed on
	midLine bool   // the line was longer than the buffer
	body    int64  // bytes to pass on behind the line
	next    part   // what follows them

	// These fields describe the current response.
	bodyless, chunked bool
	length            int64
}

type part uint8

const (
	statusLine part = iota
	headerLine
	chunkSize
	chunkEnd
	trailerLine
	strayBytes
)

var errStrayBytes = errors.New("too many bytes behind a response")

func newResponseReader(r io.Reader) *responseReader { return &responseReader{in: bufio.NewReader(r)} }

func (a *responseReader) Read(p []byte) (int, error) {
	if len(a.line) == 0 && a.body == 0 {
		if err := a.readLine(); err != nil {
			return 0, err
		}
	}

	if len(a.line) > 0 {
		n := copy(p, a.line)
		a.line = a.line[n:]
		return n, nil
	}

	n, err := a.in.Read(p[:min(int64(len(p)), a.body)])
	a.body -= int64(n)
	return n, err
}

func (a *responseReader) readLine() error {
	if a.next == strayBytes && !a.midLine {
		if err := a.skipToStatus(); err != nil {
			return err
		}
		a.next = statusLine
	}

	line, err := a.in.ReadSlice('\n')
	if len(line) == 0 {
		return err
	}

	if !a.midLine {
		a.advance(bytes.TrimRight(line, "\r\n"))
	}
	a.line = line
	a.midLine = err != nil
	return nil
}

func (a *responseReader) skipToStatus() error {
	for range drainedBytes {
		start, err := a.in.Peek(len("HTTP/1.1 "))
		if err != nil {
			return err
		}
		if bytes.HasPrefix(start, []byte("HTTP/1.")) && start[len(start)-1] == ' ' {
			return nil
		}
		_, _ = a.in.Discard(1)
	}
	return errStrayBytes
}

// advance decides what follows the line.
func (a *responseReader) advance(line []byte) {
	switch {
	case a.next == statusLine:
		_, status, _ := bytes.Cut(line, []byte(" "))
		status = bytes.TrimLeft(status, " ")
		a.bodyless = bytes.HasPrefix(status, []byte("1")) || bytes.HasPrefix(status, []byte("204")) || bytes.HasPrefix(status, []byte("304"))
		a.next = headerLine
		a.chunked = false
		a.length = math.MaxInt64 // without a length, the body ends with the connection
	case a.next == headerLine && len(line) > 0:
		a.noteHeader(line)
	case a.next == headerLine && a.bodyless, a.next == trailerLine && len(line) == 0:
		a.next = strayBytes
	case a.next == headerLine && !a.chunked:
		a.body = a.length
		a.next = strayBytes
	case a.next == headerLine, a.next == chunkEnd:
		a.next = chunkSize
	case a.next == chunkSize:
		size, _, _ := bytes.Cut(line, []byte(";"))
		a.body = number(size, 16)
		a.next = chunkEnd
		if a.body == 0 {
			a.next = trailerLine
		}
	}
}

func (a *responseReader) noteHeader(line []byte) {
	switch name, value, _ := bytes.Cut(line, []byte(":")); {
	case bytes.EqualFold(name, []byte("content-length")):
		a.length = number(value, 10)
	case bytes.EqualFold(name, []byte("transfer-encoding")):
		a.chunked = true
	}
}

// number parses a length. If the text is malformed, it returns the largest length, so that all later bytes are passed on
// for net/http to judge.
func number(text []byte, base int) int64 {
	n, err := strconv.ParseUint(string(bytes.TrimSpace(text)), base, 63)
	if err != nil {
		return math.MaxInt64
	}
	return int64(n)
}
