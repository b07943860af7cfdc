// Package jsonscan validates JSON several times faster than encoding/json. Nodes and the producer share it, so that they
// agree on what is valid. It is not part of the client's stable API.
//
// It accepts exactly the JSON texts of RFC 8259 that are valid UTF-8 and not nested deeper than asked, and
// says at which byte anything else goes wrong. A scan never copies or decodes: what it accepts is kept as it is, so
// big integers, key order, duplicate keys and escapes survive. Where the RFC leaves a choice, the rule is:
//
//   - invalid UTF-8 is rejected, at the first bad byte (overlong forms and encoded surrogates are invalid UTF-8);
//   - a lone surrogate escape such as \ud800 is accepted and kept as written;
//   - numbers have no limit of size or precision;
//   - a duplicate key is accepted and kept;
//   - a byte order mark before the text is rejected, and so is UTF-16.
//
// FuzzJSON in package event compares it with encoding/json.
package jsonscan

import (
	"encoding/binary"
	"fmt"
	"math/bits"
	"unicode/utf8"
)

// SyntaxError describes invalid JSON at a byte offset.
type SyntaxError struct {
	At     int
	Reason string
}

// Check validates b as one JSON text with nothing but white space around it, nested at most depth levels.
func Check(b []byte, depth int) *SyntaxError {
	s := Scanner{Text: b, Depth: depth}
	i := s.Space(0)
	i = s.Value(i, depth)
	if s.Err == nil {
		if i = s.Space(i); i < len(b) {
			s.Unexpected(i, "the end of the text")
		}
	}
	return s.Err
}

// Scanner walks over a JSON text. Its methods take a start index and return the index after the part read. On
// an error they set Err and return len(Text).
type Scanner struct {
	Text  []byte
	Depth int // the nesting limit, used only in error messages
	Err   *SyntaxError
}

// Fail records an error at the given index, unless one is already recorded.
func (s *Scanner) Fail(at int, format string, args ...any) int {
	if s.Err == nil {
		s.Err = &SyntaxError{At: at, Reason: fmt.Sprintf(format, args...)}
	}
	return len(s.Text)
}

// Unexpected records that want was expected at the given index.
func (s *Scanner) Unexpected(at int, want string) int {
	rest := s.Text[min(at, len(s.Text)):]
	switch {
	case len(rest) == 0:
		return s.Fail(at, "the text ends where %s is expected", want)
	case len(rest) >= 3 && rest[0] == 0xEF && rest[1] == 0xBB && rest[2] == 0xBF:
		return s.Fail(at, "a byte order mark (EF BB BF) where %s is expected; send JSON without one", want)
	case len(rest) >= 2 && ((rest[0] == 0xFF && rest[1] == 0xFE) || (rest[0] == 0xFE && rest[1] == 0xFF)):
		return s.Fail(at, "a UTF-16 byte order mark where %s is expected; JSON is UTF-8", want)
	}

	r, size := utf8.DecodeRune(rest)
	if r == utf8.RuneError && size <= 1 {
		return s.Fail(at, "byte 0x%02X is not valid UTF-8, and %s is expected", rest[0], want)
	}
	return s.Fail(at, "%q where %s is expected", r, want)
}

// Space skips white space.
func (s *Scanner) Space(i int) int {
	for i < len(s.Text) && s.Text[i] <= ' ' {
		switch s.Text[i] {
		case ' ', '\t', '\n', '\r':
			i++
		default:
			return i
		}
	}
	return i
}

// Value reads one value that starts at i; depth is how many levels of arrays and objects may still be opened.
func (s *Scanner) Value(i, depth int) int {
	if i >= len(s.Text) {
		return s.Unexpected(i, "a JSON value")
	}

	switch c := s.Text[i]; {
	case c == '"':
		return s.str(i)
	case c == '{':
		return s.Object(i, depth, nil)
	case c == '[':
		return s.Array(i, depth, nil)
	case c == '-' || ('0' <= c && c <= '9'):
		return s.number(i)
	case c == 't':
		return s.literal(i, "true")
	case c == 'f':
		return s.literal(i, "false")
	case c == 'n':
		return s.literal(i, "null")
	}
	return s.Unexpected(i, "a JSON value")
}

func (s *Scanner) literal(i int, word string) int {
	for k := 0; k < len(word); k++ {
		if i+k >= len(s.Text) || s.Text[i+k] != word[k] {
			return s.Unexpected(i+k, "the rest of "+word)
		}
	}
	return i + len(word)
}

// Object reads an object. If member is not nil, it is called to read each value. It receives the bounds of the quoted key
// and the start of the value, and must return the index after the value.
func (s *Scanner) Object(i, depth int, member func(key, keyEnd, value int) int) int {
	if depth <= 0 {
		return s.Fail(i, "nested deeper than the limit of %d levels", s.Depth)
	}

	i = s.Space(i + 1)
	if i < len(s.Text) && s.Text[i] == '}' {
		return i + 1
	}

	for {
		if i >= len(s.Text) || s.Text[i] != '"' {
			return s.Unexpected(i, "a key in double quotes")
		}
		key := i
		keyEnd := s.str(i)
		if s.Err != nil {
			return keyEnd
		}

		i = s.Space(keyEnd)
		if i >= len(s.Text) || s.Text[i] != ':' {
			return s.Unexpected(i, "':'")
		}

		i = s.Space(i + 1)
		if member != nil {
			i = member(key, keyEnd, i)
		} else {
			i = s.Value(i, depth-1)
		}
		if s.Err != nil {
			return i
		}

		i = s.Space(i)
		if i >= len(s.Text) {
			return s.Unexpected(i, "',' or '}'")
		}
		switch s.Text[i] {
		case '}':
			return i + 1
		case ',':
			i = s.Space(i + 1)
		default:
			return s.Unexpected(i, "',' or '}'")
		}
	}
}

// Array reads an array. If element is not nil, it is called to read each value, and must return the index after it.
func (s *Scanner) Array(i, depth int, element func(value int) int) int {
	if depth <= 0 {
		return s.Fail(i, "nested deeper than the limit of %d levels", s.Depth)
	}

	i = s.Space(i + 1)
	if i < len(s.Text) && s.Text[i] == ']' {
		return i + 1
	}

	for {
		if element != nil {
			i = element(i)
		} else {
			i = s.Value(i, depth-1)
		}
		if s.Err != nil {
			return i
		}

		i = s.Space(i)
		if i >= len(s.Text) {
			return s.Unexpected(i, "',' or ']'")
		}
		switch s.Text[i] {
		case ']':
			return i + 1
		case ',':
			i = s.Space(i + 1)
		default:
			return s.Unexpected(i, "',' or ']'")
		}
	}
}

// number scans the JSON number that starts at i, and returns the index after it.
func (s *Scanner) number(i int) int {
	if s.Text[i] == '-' {
		i++
	}

	if i < len(s.Text) && s.Text[i] == '0' {
		i++
		if i < len(s.Text) && '0' <= s.Text[i] && s.Text[i] <= '9' {
			return s.Fail(i, "a digit after a leading zero")
		}
	} else if i = s.digits(i); s.Err != nil {
		return i
	}

	if i < len(s.Text) && s.Text[i] == '.' {
		if i = s.digits(i + 1); s.Err != nil {
			return i
		}
	}

	if i < len(s.Text) && (s.Text[i] == 'e' || s.Text[i] == 'E') {
		i++
		if i < len(s.Text) && (s.Text[i] == '+' || s.Text[i] == '-') {
			i++
		}
		i = s.digits(i)
	}
	return i
}

// digits reads one or more decimal digits.
func (s *Scanner) digits(i int) int {
	if i >= len(s.Text) || s.Text[i] < '0' || s.Text[i] > '9' {
		return s.Unexpected(i, "a digit")
	}

	for i < len(s.Text) && '0' <= s.Text[i] && s.Text[i] <= '9' {
		i++
	}
	return i
}

// str reads a string whose opening quote is at i.
func (s *Scanner) str(i int) int {
	start := i
	i++
	for {
		i = plainRun(s.Text, i)
		if i >= len(s.Text) {
			return s.Fail(i, "the text ends inside the string that starts at byte %d", start)
		}

		switch c := s.Text[i]; {
		case c == '"':
			return i + 1
		case c == '\\':
			if i = s.escape(i); s.Err != nil {
				return i
			}
		case c < 0x20:
			return s.Fail(i, "the control character 0x%02X inside a string; it must be escaped", c)
		default:
			if i = s.multibyteRun(i); s.Err != nil {
				return i
			}
		}
	}
}

// multibyteRun reads characters up to the next ASCII one. In many scripts, that is a whole word or sentence.
func (s *Scanner) multibyteRun(i int) int {
	for i < len(s.Text) && s.Text[i] >= utf8.RuneSelf {
		r, size := utf8.DecodeRune(s.Text[i:])
		if r == utf8.RuneError && size <= 1 {
			return s.Fail(i, "byte 0x%02X is not valid UTF-8", s.Text[i])
		}
		i += size
	}
	return i
}

// plainRun returns the index of the first byte at or after i that is not ASCII, or is a quote, a backslash or a control
// character. It scans eight bytes at a time, because ingest spends most of its time in this loop.
func plainRun(b []byte, i int) int {
	const ones, highs = 0x0101010101010101, 0x8080808080808080
	for i+8 <= len(b) {
		w := binary.LittleEndian.Uint64(b[i:])
		quote, slash := w^(ones*'"'), w^(ones*'\\')
		// The high bit of a byte is set where the byte is ≥ 0x80, < 0x20, '"' or '\\'. A borrow may set it in
		// a higher byte too, never in a lower one, so the lowest set bit is right.
		stop := (w | (w - ones*0x20) | (quote - ones) | (slash - ones)) & highs
		// For bytes ≥ 0x80 in quote or slash the subtraction may leave the high bit set; those stop anyway
		// through w.
		if stop != 0 {
			return i + bits.TrailingZeros64(stop)/8
		}
		i += 8
	}

	for i < len(b) && b[i] >= 0x20 && b[i] < utf8.RuneSelf && b[i] != '"' && b[i] != '\\' {
		i++
	}
	return i
}

// escape reads the escape whose backslash is at i.
func (s *Scanner) escape(i int) int {
	if i+1 >= len(s.Text) {
		return s.Unexpected(i+1, "the rest of an escape")
	}

	switch s.Text[i+1] {
	case '"', '\\', '/', 'b', 'f', 'n', 'r', 't':
		return i + 2
	case 'u':
		for k := i + 2; k < i+6; k++ {
			if k >= len(s.Text) || !isHex(s.Text[k]) {
				return s.Unexpected(k, "a hexadecimal digit of \\u")
			}
		}
		return i + 6
	}
	return s.Unexpected(i+1, "one of \"\\/bfnrtu after a backslash")
}

func isHex(c byte) bool {
	return ('0' <= c && c <= '9') || ('a' <= c && c <= 'f') || ('A' <= c && c <= 'F')
}
