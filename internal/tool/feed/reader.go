package feed

import (
	"bufio"
	"bytes"
	"encoding/json"
	"errors"
	"fmt"
	"io"

	"penstock/client/apitype"
)

// kind determines how a record is encoded. All records of a request have the same kind.
type kind uint8

const (
	linePlain      kind = iota // one line of NDJSON, wrapped by the node
	lineCloudEvent             // one line that is a CloudEvent and keeps its id
	lineCut                    // an invalid last line without newline; sent alone, so that the node rejects only it
	whole                      // a file that is one event
)

// record is one event of an input.
type record struct {
	data  []byte // without the newline
	kind  kind
	line  uint64               // from 1; 1 for a whole file
	start uint64               // the offset of its first byte
	end   apitype.SourceOffset // the offset after its last byte, and the number of lines read
	head  fingerprint          // of the input up to end
}

// looksLikeNDJSON reports whether a file that was sent as one event looks like NDJSON.
func (r *record) looksLikeNDJSON() bool {
	first, _, more := bytes.Cut(r.data, []byte("\n"))
	return r.kind == whole && more && json.Valid(first)
}

// maxRecord limits the memory for one record. It exceeds any node's limit, so users see the node's error.
const maxRecord = 128 << 20

var errTooLong = fmt.Errorf("longer than %d bytes", maxRecord)

// reader cuts an input into records and knows where each ends.
type reader struct {
	r     *bufio.Reader
	lines bool
	pos   uint64
	line  uint64
	head  fingerprint // of the input up to pos

	lastPassed byte // the last byte that skip has read

	growing    bool   // the input may still be written, so a last line without newline is left for the next run
	unfinished uint64 // the number of that line, or 0
}

func newReader(r io.Reader, lines, growing bool) *reader {
	return &reader{r: bufio.NewReaderSize(r, 256<<10), lines: lines, growing: growing}
}

func (r *reader) offset() apitype.SourceOffset {
	return apitype.SourceOffset{Position: r.pos, Record: r.line}
}

// next returns the next record, or io.EOF. It skips empty lines.
func (r *reader) next() (record, error) {
	if !r.lines {
		return r.whole()
	}

	for {
		start := r.pos
		line, err := r.readLine()
		if err != nil {
			return record{}, err
		}

		line, ended := bytes.CutSuffix(line, []byte("\n"))
		data := bytes.TrimSuffix(line, []byte("\r"))
		if len(bytes.TrimSpace(data)) == 0 {
			continue
		}

		k := linePlain
		if isCloudEvent(data) {
			k = lineCloudEvent
		} else if !ended && !json.Valid(data) {
			k = lineCut
		}
		return record{data: data, kind: k, line: r.line, start: start, end: r.offset(), head: r.head}, nil
	}
}

// readLine reads one line of any length, including its newline if it has one.
func (r *reader) readLine() ([]byte, error) {
	var line []byte
	for {
		part, err := r.r.ReadSlice('\n')
		line = append(line, part...)
		switch {
		case len(line) > maxRecord:
			return nil, errTooLong
		case errors.Is(err, bufio.ErrBufferFull):
			continue
		case err == io.EOF && len(line) == 0:
			return nil, io.EOF
		case err == io.EOF && r.growing:
			r.unfinished = r.line + 1
			return nil, io.EOF
		case err != nil && err != io.EOF:
			return nil, err
		}

		r.line++
		r.pos += uint64(len(line))
		r.head.extend(line)
		return line, nil
	}
}

// whole returns the entire input as one record, and io.EOF after that.
func (r *reader) whole() (record, error) {
	if r.pos > 0 {
		return record{}, io.EOF
	}

	b, err := io.ReadAll(io.LimitReader(r.r, maxRecord+1))
	if err != nil {
		return record{}, err
	}
	if len(b) > maxRecord {
		return record{}, errTooLong
	}
	if len(b) == 0 {
		return record{}, errors.New("the file is empty; want one JSON value")
	}

	r.pos, r.line = uint64(len(b)), 1
	r.head.extend(b)
	return record{data: b, kind: whole, line: 1, end: r.offset(), head: r.head}, nil
}

// skip advances to the offset of an earlier run. To detect a replaced input, it checks the fingerprint, the length,
// and that a line ends at the offset.
func (r *reader) skip(at apitype.SourceOffset, want fingerprint) error {
	if at.Position == 0 {
		return nil
	}

	// The fingerprint is behind the offset if the last run ended between their commits.
	if want.size <= at.Position {
		if err := r.passTo(want.size); err != nil {
			return err
		}
		if r.head.offset() != want.offset() {
			return errOtherInput
		}
	}
	if err := r.passTo(at.Position); err != nil {
		return err
	}

	r.line = at.Record
	if !r.lines || r.lastPassed == '\n' {
		return nil
	}

	// A run with --close may have sent a last line that had no newline yet.
	next, err := r.r.Peek(1)
	switch {
	case err == io.EOF:
		return nil
	case err != nil:
		return err
	case next[0] != '\n' && next[0] != '\r':
		return errors.New("no line ends there, so this is not the input that was sent before")
	}
	return nil
}

// passTo reads the input up to pos, and only adds it to the fingerprint.
func (r *reader) passTo(pos uint64) error {
	for r.pos < pos {
		chunk, err := r.r.Peek(int(min(pos-r.pos, uint64(r.r.Size()))))
		if err == io.EOF {
			return fmt.Errorf("the input has only %d bytes, so it is not the one that was sent before", r.pos+uint64(len(chunk)))
		}
		if err != nil {
			return err
		}

		r.head.extend(chunk)
		r.pos += uint64(len(chunk))
		r.lastPassed = chunk[len(chunk)-1]
		_, _ = r.r.Discard(len(chunk))
	}
	return nil
}

// isCloudEvent reports whether a JSON text is a structured CloudEvent. Anything else is the data of one.
func isCloudEvent(b []byte) bool {
	if !bytes.Contains(b, []byte(`"specversion"`)) {
		return false
	}

	var top map[string]json.RawMessage
	if json.Unmarshal(b, &top) != nil {
		return false
	}

	for _, name := range []string{"specversion", "id", "source", "type"} {
		if v := top[name]; len(v) < 3 || v[0] != '"' {
			return false
		}
	}
	return true
}
