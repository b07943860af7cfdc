package search

import (
	"bytes"
	"slices"
	"strconv"
	"strings"
	"unicode"
	"unicode/utf16"
	"unicode/utf8"

	"penstock/client/jsonscan"
	"penstock/event"
	"penstock/internal/fields"
)

// MaxTermBytes limits a word, and a field with its value. The time of a comparison grows with it.
const MaxTermBytes = 256

// hasWord reports whether the word is the event's id, its Idempotency-Key, its key or its subject, or is in its data.
// A part of an id does not count, because random ids contain short numbers.
func hasWord(e *event.Event, word string) bool {
	if rest, ok := strings.CutPrefix(e.ID, word); ok && (rest == "" || rest[0] == '/') {
		return true
	}
	if e.Subject == word || e.OrderKey() == word {
		return true
	}

	text, err := fields.JSON(e)
	if err != nil {
		return containsWord(e.Data, []byte(word))
	}
	return containsWord(unescape(text), []byte(word))
}

// containsWord reports whether text has the word, other than as a part of a longer word or number.
func containsWord(text, word []byte) bool {
	first, _ := utf8.DecodeRune(word)
	last, _ := utf8.DecodeLastRune(word)
	for from := 0; ; from++ {
		i := bytes.Index(text[from:], word)
		if i < 0 {
			return false
		}

		from += i
		before, _ := utf8.DecodeLastRune(text[:from])
		after, _ := utf8.DecodeRune(text[from+len(word):])
		if !sameWord(before, first) && !sameWord(last, after) {
			return true
		}
	}
}

// sameWord reports whether two neighbours belong to one word. Some scripts have no spaces between words.
func sameWord(a, b rune) bool {
	inWord := func(r rune) bool { return unicode.IsDigit(r) || unicode.IsUpper(r) || unicode.IsLower(r) }
	return inWord(a) && inWord(b)
}

// unescape replaces the escapes in valid JSON by the characters that they stand for. The result is no longer JSON.
func unescape(text []byte) []byte {
	if bytes.IndexByte(text, '\\') < 0 {
		return text
	}

	out := make([]byte, 0, len(text))
	for {
		plain, rest, _ := bytes.Cut(text, []byte{'\\'})
		out = append(out, plain...)
		if len(rest) == 0 {
			return out
		}
		r, size := escaped(rest)
		out = utf8.AppendRune(out, r)
		text = rest[size:]
	}
}

// escaped decodes what follows a backslash, and returns how many bytes that has.
func escaped(text []byte) (r rune, size int) {
	if i := strings.IndexByte("bfnrt", text[0]); i >= 0 {
		return rune("\b\f\n\r\t"[i]), 1
	}
	if text[0] != 'u' || len(text) < len("u0000") {
		return rune(text[0]), 1
	}

	r = hexRune(text[1:5])
	if utf16.IsSurrogate(r) && len(text) >= len(`u0000\u0000`) && string(text[5:7]) == `\u` {
		if pair := utf16.DecodeRune(r, hexRune(text[7:11])); pair != utf8.RuneError {
			return pair, len(`u0000\u0000`)
		}
	}
	return r, len("u0000")
}

func hexRune(digits []byte) rune {
	n, _ := strconv.ParseUint(string(digits), 16, 16) // the JSON is valid
	return rune(n)
}

// Field selects the events whose data has a value at a path. The zero value selects all.
type Field struct {
	// Path has names that are joined by dots. It may begin with "data.", as in a filter. Any item of a list may match.
	Path string
	// Value equals a string, or a number, true, false or null as the JSON has it. Zeros at the end of a fraction do
	// not count.
	Value string
}

// matches scans the event's JSON without decoding it, and only if the text may have the value.
func (f Field) matches(e *event.Event) bool {
	text, err := fields.JSON(e)
	if err != nil {
		return false
	}

	// The data may have a member that is named data too.
	rest, hasPrefix := pathBelow([]byte("data"), f.Path)
	return (hasPrefix && f.foundIn(text, rest)) || f.foundIn(text, f.Path)
}

func (f Field) foundIn(text []byte, path string) bool {
	if !f.mayBeIn(text, path) {
		return false
	}

	s := jsonscan.Scanner{Text: text}
	found, _ := f.foundAt(&s, s.Space(0), jsonscan.DecoderDepth, path)
	return found && s.Err == nil
}

// mayBeIn rules out most texts much faster than a scan. A short value such as 7 is in nearly all of them, so it looks for the
// value behind the path's last name, at any depth.
func (f Field) mayBeIn(text []byte, path string) bool {
	if hasEscape(text) {
		return true
	}

	value := []byte(trimFraction(f.Value))
	if !bytes.Contains(text, value) {
		return false
	}

	name := []byte(path[strings.LastIndexByte(path, '.')+1:])
	if len(name) == 0 {
		return true
	}

	for {
		var found bool
		if _, text, found = bytes.Cut(text, name); !found {
			return false
		}

		// If the name is in a key, its member follows the next quote. Any item of a list may match.
		_, text, _ = bytes.Cut(text, []byte{'"'})
		member := bytes.TrimLeft(text, ": \t\r\n")
		if bytes.HasPrefix(member, []byte{'['}) || bytes.HasPrefix(bytes.TrimPrefix(member, []byte{'"'}), value) {
			return true
		}
	}
}

// hasEscape reports whether JSON text may spell a name or a value in another way than the plain one.
func hasEscape(text []byte) bool { return bytes.IndexByte(text, '\\') >= 0 }

// foundAt follows the rest of the path into the value at an index, and returns the index after that value.
func (f Field) foundAt(s *jsonscan.Scanner, at, depth int, path string) (found bool, end int) {
	switch {
	case at < len(s.Text) && s.Text[at] == '[':
		end = s.Array(at, depth, func(item int) int {
			inItem, itemEnd := f.foundAt(s, item, depth-1, path)
			found = found || inItem
			return itemEnd
		})
		return found, end

	case at < len(s.Text) && s.Text[at] == '{':
		return f.foundInObject(s, at, depth, path)
	}

	end = s.Value(at, depth)
	return path == "" && s.Err == nil && f.equals(s.Text[at:end]), end
}

func (f Field) foundInObject(s *jsonscan.Scanner, at, depth int, path string) (found bool, end int) {
	// Several names can lead to the value, such as "a" and "a.b". All begin the path, so their lengths tell them apart.
	var matching []int

	end = s.Object(at, depth, func(key, keyEnd, value int) int {
		name := jsonscan.Unquote(s.Text[key:keyEnd])
		rest, onPath := pathBelow(name, path)
		if !onPath {
			return s.Value(value, depth-1)
		}

		// If a name occurs twice, the last one counts, as in filters.
		matching = slices.DeleteFunc(matching, func(length int) bool { return length == len(name) })
		inMember, valueEnd := f.foundAt(s, value, depth-1, rest)
		if inMember {
			matching = append(matching, len(name))
		}
		return valueEnd
	})
	return len(matching) > 0, end
}

// pathBelow returns what is left of a path that begins with the name. A name may have dots of its own.
func pathBelow(name []byte, path string) (rest string, ok bool) {
	if len(name) == 0 || len(name) > len(path) || path[:len(name)] != string(name) {
		return "", false
	}
	if len(name) == len(path) {
		return "", true
	}
	return strings.CutPrefix(path[len(name):], ".")
}

// equals compares the field's value with a string, a number, true, false or null in JSON.
func (f Field) equals(scalar []byte) bool {
	switch scalar[0] {
	case '"':
		return string(jsonscan.Unquote(scalar)) == f.Value
	case 't', 'f', 'n':
		return string(scalar) == f.Value
	}
	return trimFraction(string(scalar)) == trimFraction(f.Value)
}

// trimFraction turns 12.50 into 12.5, and 12.0 into 12. The result is always a prefix of the text.
func trimFraction(number string) string {
	if strings.Count(number, ".") != 1 || strings.ContainsAny(number, "eE") {
		return number
	}
	return strings.TrimSuffix(strings.TrimRight(number, "0"), ".")
}
