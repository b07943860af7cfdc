package event

import (
	"slices"
	"strconv"
)

// SplitRoot is the pointer for a body that is itself the array. The empty pointer of RFC 6901 would read as "not set".
const SplitRoot = "/"

// SplitField is the Field of an Error about a body that lacks the array to split.
const SplitField = "split"

// Split returns the elements of the JSON array at a pointer, byte for byte. They share the memory of body. copied is
// the size of the attributes that each element will get. The error is an *Error. Split does not limit the size of one
// element.
func Split(body []byte, pointer string, copied int, lim Limits) (parts [][]byte, err error) {
	s := splitter{pointer: pointer, copied: copied, lim: lim.WithDefaults(), pause: &pauses{work: workOf(nil)}}
	if rejected := s.split(body); rejected != nil {
		return nil, rejected
	}

	for _, p := range s.parts {
		parts = append(parts, body[p.from:p.to:p.to])
	}
	return parts, nil
}

// elements wraps each element of the array at the pointer as an event.
func (w *wrapper) elements(b []byte, pointer string, lim Limits, pause *pauses) ([]Event, error) {
	s := splitter{pointer: pointer, copied: w.copied(), lim: lim, pause: pause}
	if rejected := s.split(b); rejected != nil {
		return nil, rejected
	}
	if err := w.payFor(len(s.parts), pause.work); err != nil {
		return nil, err
	}

	events := make([]Event, len(s.parts))
	for i, p := range s.parts {
		if p.to-p.from > lim.EventBytes {
			return nil, tooLarge(lim.EventBytes, "the element is larger than the limit of %d bytes for an event", lim.EventBytes).at(b, p.from).of(i)
		}
		events[i] = w.wrap(b[p.from:p.to:p.to], "application/json", i)
	}
	return events, nil
}

// splitter checks a JSON text and finds the elements of one array in it, in one pass.
type splitter struct {
	scanner
	pointer string
	copied  int
	lim     Limits
	pause   *pauses

	parts    []span
	found    bool
	rejected *Error // more exact than scanner.Err
}

type span struct{ from, to int }

func (s *splitter) split(b []byte) *Error {
	s.scanner = newScanner(b, s.lim.Depth)
	var path []string
	if s.pointer != SplitRoot {
		path = slices.Collect(PointerTokens(s.pointer))
	}

	if i := s.Space(s.follow(s.Space(0), s.Depth, path)); i < len(b) {
		s.Unexpected(i, "the end of the body")
	}

	switch {
	case s.rejected != nil:
		return s.rejected
	case s.Err != nil:
		return s.rejection()
	case !s.found:
		return reject(BadEvent, SplitField, "the body has nothing at %s, where the channel expects an array", s.pointer)
	}
	return nil
}

// follow reads the value at i, and looks below it for the array at the end of path.
func (s *splitter) follow(i, depth int, path []string) int {
	if len(path) == 0 {
		return s.collect(i, depth)
	}

	seen := false
	index := -1
	child := func(name string, at int) int {
		switch {
		case name != path[0]:
			return s.skip(at, depth-1)
		case seen: // either choice would drop events
			return s.stop(reject(BadEvent, SplitField, "the key %q on the way to %s is given more than once", name, s.pointer).at(s.Text, at))
		}
		seen = true
		return s.follow(at, depth-1, path[1:])
	}

	switch {
	case s.opens(i, '{'):
		return s.Object(i, depth, func(key, keyEnd, at int) int {
			name, _ := unquote(s.Text[key:keyEnd])
			return child(name, at)
		})
	case s.opens(i, '['):
		return s.Array(i, depth, func(at int) int {
			index++
			return child(strconv.Itoa(index), at)
		})
	}
	return s.skip(i, depth)
}

// collect reads the array at i.
func (s *splitter) collect(i, depth int) int {
	s.found = true
	if !s.opens(i, '[') {
		return s.stop(reject(BadEvent, SplitField, "the channel expects an array at %s", s.pointer).at(s.Text, i))
	}

	return s.Array(i, depth, func(at int) int {
		if rejected := s.lim.spaceFor(len(s.parts)+1, s.copied); rejected != nil {
			return s.stop(rejected.at(s.Text, at))
		}

		end := s.skip(at, depth-1)
		if s.Err != nil {
			return s.stop(s.rejection().of(len(s.parts)))
		}
		s.parts = append(s.parts, span{at, end})
		return end
	})
}

func (s *splitter) opens(i int, bracket byte) bool { return i < len(s.Text) && s.Text[i] == bracket }

func (s *splitter) skip(i, depth int) int {
	end := s.Value(i, depth)
	s.pause.after(end - i)
	return end
}

// stop ends the scan with an error that already has its location.
func (s *splitter) stop(rejected *Error) int {
	s.rejected = rejected
	return s.Fail(len(s.Text), "rejected")
}
