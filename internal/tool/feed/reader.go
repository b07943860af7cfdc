package feed

import (
	"bytes"
	"errors"
	"fmt"
	"io"
	"iter"
	"math"

	"penstock/client/jsonscan"
	"penstock/event"
)

// Input is a file or a stream of JSON values, one after the other. An array of CloudEvents stands for its elements, and any
// other value is one event.
type Input struct {
	Name string
	From io.Reader
	// IsFile means that Name is the name of a file, whose extension counts.
	IsFile bool
}

// Request is what a Feed would send for one event, if it sent it alone.
type Request struct {
	Body        []byte
	ContentType string
}

// Requests yields a request for each event. It ends at the first error.
func (in Input) Requests() iter.Seq2[Request, error] {
	return func(yield func(Request, error) bool) {
		r := newReader(in)
		for {
			rec, err := r.next()
			if err == io.EOF {
				return
			}
			if rec.invalid != nil {
				err = rec.invalid
			}
			if err != nil {
				yield(Request{}, err)
				return
			}

			body, contentType := encode([]record{rec})
			if !yield(Request{body, contentType}, nil) {
				return
			}
		}
	}
}

// Value returns the input's only JSON value, whatever it holds.
func (in Input) Value() ([]byte, error) {
	r := newReader(in)
	if !r.has(maxRecord) && r.stopped() != io.EOF {
		return nil, fmt.Errorf("%s: %w", in.Name, r.stopped())
	}
	if err := checkFormat(in.Name, r.buf); err != nil {
		return nil, fmt.Errorf("%s: %w", in.Name, err)
	}
	if len(r.buf) > maxRecord {
		return nil, r.tooLongError()
	}
	if bad := jsonscan.Check(r.buf, event.MaxDepth); bad != nil {
		return nil, r.syntaxError(bad)
	}
	return r.buf, nil
}

// reader cuts an input into records and knows where each ends. It holds one record at a time, also within an array.
type reader struct {
	window
	name string

	// mayBeWhole means that a single value would count as a whole file and not as a line, even if it has only one.
	mayBeWhole bool

	// plainLines counts the lines so far that were one value each. It is negative once a value has had another layout.
	plainLines int

	inArray   bool   // the window is after an element of an array of CloudEvents
	arrayLine uint64 // where that array begins, or 0 if an earlier run has read that

	growing    bool   // the input may still be written, so an incomplete last line is left for the next run
	unfinished uint64 // the number of that line, or 0
}

func newReader(in Input) *reader {
	hasLines := extension(in.Name) == ".ndjson" || extension(in.Name) == ".jsonl"
	return &reader{window: window{saved: in.From}, name: in.Name, mayBeWhole: in.IsFile && !hasLines}
}

// errNoRecord means that the reader has passed something that is no event, such as an empty line.
var errNoRecord = errors.New("no record")

// next returns the next record, or io.EOF. After an invalid record, it continues with the next line. Any error is final.
func (r *reader) next() (record, error) {
	for {
		rec, err := r.step()
		if err == nil || err == io.EOF {
			return rec, err
		}
		if err == errNoRecord {
			continue
		}

		if _, located := errors.AsType[*LineError](err); !located {
			err = &LineError{Name: r.name, Line: r.newlines + 1, Err: err}
		}
		return record{}, err
	}
}

func (r *reader) step() (record, error) {
	if r.inArray {
		return r.afterElement()
	}

	isStart := r.pos == 0
	at := r.skipSpace(0, !(isStart && r.mayBeWhole))
	if isStart {
		if err := checkFormat(r.name, r.buf); err != nil {
			return record{}, err
		}
	}

	if r.opensCloudEvents(at) {
		r.arrayLine = r.lineOf(at)
		return r.element(at + 1)
	}
	if isStart && r.mayBeWhole {
		if rec, ok := r.wholeFile(at); ok {
			return rec, nil
		}
	}
	return r.line()
}

// wholeFile returns the entire input as one record, if the value at the given index is its only one.
func (r *reader) wholeFile(at int) (record, bool) {
	end, _ := r.valueEnd(at)
	if r.has(r.skipSpace(end, false)) || r.stopped() != io.EOF {
		return record{}, false
	}

	value := scan(r.buf, at)
	if value.err != nil || value.end != end {
		return record{}, false
	}
	if value.isCloudEvent() {
		return r.cut(cloudEventsBody, 0, len(r.buf), len(r.buf)), true
	}
	return r.cut(plainBody, 0, len(r.buf), len(r.buf)), true
}

// provenLines is the number of lines after which an input counts as JSON Lines. The reader then leaves it to the node to
// validate lines that look like data, because doing that twice would more than double the cost of reading.
const provenLines = 100

// looksLikeData reports whether a line that is not empty seems to be one object, and is certainly no CloudEvent.
func looksLikeData(line []byte) bool {
	return line[0] == '{' && line[len(line)-1] == '}' && !bytes.Contains(line, []byte("specversion"))
}

// line reads the value that starts in the current line.
func (r *reader) line() (record, error) {
	end, err := r.lineEnd()
	switch {
	case err == errTooLong:
		return r.tooLong()
	case err == io.EOF && end == 0:
		return record{}, io.EOF
	case err == io.EOF && r.mayContinue():
		return r.leaveUnfinished()
	case err != nil && err != io.EOF:
		return record{}, err
	}

	line := bytes.TrimSuffix(bytes.TrimSuffix(r.buf[:end], []byte("\n")), []byte("\r"))
	if len(bytes.TrimSpace(line)) == 0 {
		r.take(end)
		return record{}, errNoRecord
	}

	if r.plainLines >= provenLines && err == nil && looksLikeData(line) {
		return r.cut(plainLine, 0, len(line), end), nil
	}

	at := r.skipSpace(0, true)
	value := scan(line, at)
	if value.err != nil && value.err.At == len(line) && opens(line[at]) {
		return r.severalLines(at, value.err)
	}
	if value.err != nil {
		return r.invalidValue(at, value.err)
	}

	k := plainLine
	if value.isCloudEvent() {
		k = cloudEvent
	}

	// Only objects and arrays may share a line. Otherwise a line of a log or a table could begin with an event.
	rest := r.skipSpace(value.end, true)
	switch {
	case rest >= len(line):
		r.plainLines++
		return r.cut(k, 0, len(line), end), nil
	case opens(line[at]) && opens(line[rest]):
		r.plainLines = math.MinInt
		return r.cut(k, at, value.end, value.end), nil
	}
	return r.invalidValue(at, unexpected(line, rest, "the end of the line"))
}

// severalLines reads a value that doesn't end in its first line. cutShort is the error of that line alone.
func (r *reader) severalLines(at int, cutShort *jsonscan.SyntaxError) (record, error) {
	end, err := r.valueEnd(at)
	switch {
	case err == errTooLong:
		return record{}, r.tooLongError()
	case err == io.EOF && r.mayContinue():
		return r.leaveUnfinished()
	case err != nil && err != io.EOF:
		return record{}, err
	}

	value := scan(r.buf[:end], at)
	switch {
	case value.err != nil && r.isDocument(at):
		return record{}, r.syntaxError(value.err)
	case value.err != nil:
		return r.invalidLine(cutShort)
	}

	r.plainLines = math.MinInt
	if value.isCloudEvent() {
		return r.cut(cloudEvent, at, end, end), nil
	}
	return r.cut(plainBody, at, end, end), nil
}

// opensCloudEvents reports whether an array of CloudEvents starts at the given index. The version of its first element
// decides, so that a missing attribute is reported there as in any other element.
func (r *reader) opensCloudEvents(at int) bool {
	if !r.is(at, '[') {
		return false
	}
	first := r.skipSpace(at+1, false)
	if !r.is(first, '{') {
		return false
	}

	end, _ := r.valueEnd(first)
	return scan(r.buf[:end], first).attributes&hasSpecVersion != 0
}

// afterElement reads the next element of an array of CloudEvents, or the array's end.
func (r *reader) afterElement() (record, error) {
	at := r.skipSpace(0, false)
	switch {
	case r.is(at, ','):
		return r.element(at + 1)
	case r.is(at, ']'):
		r.inArray = false
		r.take(at + 1)
		return record{}, errNoRecord
	case !r.has(at) && r.stopped() != io.EOF:
		return record{}, r.stopped()
	case !r.has(at) && r.growing:
		return r.leaveUnfinished()
	}
	return r.brokenArray(at, unexpected(r.buf, at, "',' or ']'"))
}

// element reads the element that follows the given index.
func (r *reader) element(from int) (record, error) {
	at := r.skipSpace(from, false)
	end, err := r.valueEnd(at)
	switch {
	case err == io.EOF && r.growing:
		return r.leaveUnfinished()
	case err != nil && err != io.EOF:
		return record{}, err
	}

	value := scan(r.buf[:min(end+1, len(r.buf))], at)
	if value.err != nil {
		return r.brokenArray(at, value.err)
	}

	r.inArray = true
	return r.cut(cloudEvent, at, value.end, value.end), nil
}

// cut returns the record with the data between two indexes, and moves the window to the index next.
func (r *reader) cut(k kind, from, to, next int) record {
	rec := record{data: r.buf[from:to:to], kind: k, line: r.lineOf(from), start: r.pos + uint64(from)}
	r.take(next)
	rec.end = r.mark()
	return rec
}

func (r *reader) lineOf(i int) uint64 {
	return r.newlines + 1 + uint64(bytes.Count(r.buf[:i], []byte{'\n'}))
}

// mayContinue reports whether an incomplete value at the end of the input is left for the next run. A file that should have
// been a single value is broken instead.
func (r *reader) mayContinue() bool { return r.growing && !(r.mayBeWhole && r.pos == 0) }

func (r *reader) leaveUnfinished() (record, error) {
	r.unfinished = r.newlines + 1
	return record{}, io.EOF
}
