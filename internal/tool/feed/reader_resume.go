package feed

import (
	"bytes"
	"errors"
	"fmt"
	"io"
)

var errOtherLines = errors.New("no line ends there, so this is not the input that was sent before")

// skip advances to the position of an earlier run. To detect a replaced input, it checks the fingerprint, the length,
// and that an event ends there.
func (r *reader) skip(position uint64, want fingerprint) error {
	if position == 0 {
		return nil
	}

	// A restore can leave a fingerprint that reaches beyond the offset, and so says nothing about these lines.
	if want.size <= position {
		if err := r.passTo(want.size); err != nil {
			return err
		}
		if r.head.asRecord() != want.asRecord() {
			return errOtherInput
		}
	}
	if err := r.passTo(position); err != nil {
		return err
	}
	if r.last == '\n' {
		return nil
	}

	// The last run may have stopped within an array, between the values of one line, or at a last line that had no newline yet.
	next := r.skipSpace(0, r.last != '}')
	switch {
	case !r.has(next) && r.stopped() != io.EOF:
		return r.stopped()
	case r.last == '}' && (r.is(next, ',') || r.is(next, ']')):
		r.inArray = true
	case r.has(next) && !bytes.Contains(r.buf[:next+1], []byte{'\n'}) && !(closes(r.last) && opens(r.buf[next])):
		return errOtherLines
	}
	return nil
}

// passTo reads the input up to pos, and only adds it to the fingerprint.
func (r *reader) passTo(pos uint64) error {
	for r.pos < pos && r.has(0) {
		r.take(int(min(pos-r.pos, uint64(len(r.buf)))))
	}

	switch {
	case r.pos >= pos:
		return nil
	case r.err == io.EOF:
		return fmt.Errorf("the input has only %d bytes, so it is not the one that was sent before", r.pos)
	}
	return r.err
}
