package search

import (
	"bytes"
	"encoding/json"
	"strconv"
	"strings"
	"unicode"
	"unicode/utf16"
	"unicode/utf8"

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

// mayMatch is a cheap prefilter that looks for the field's value in the event's JSON text. It returns false for most events
// that do not match.
func (f Field) mayMatch(e *event.Event) bool {
	text, err := fields.JSON(e)
	return err == nil && bytes.Contains(unescape(text), []byte(trimFraction(f.Value)))
}

func (f Field) matches(e *event.Event) bool {
	doc, err := fields.Of(e)
	return err == nil && (f.foundIn(doc, f.Path) || f.foundIn(map[string]any{"data": doc}, f.Path))
}

// foundIn follows the rest of the path. A name may have dots of its own.
func (f Field) foundIn(v any, path string) bool {
	switch v := v.(type) {
	case []any:
		for _, item := range v {
			if f.foundIn(item, path) {
				return true
			}
		}
	case map[string]any:
		for end := 1; end <= len(path); end++ {
			if end < len(path) && path[end] != '.' {
				continue
			}
			if child, ok := v[path[:end]]; ok && f.foundIn(child, strings.TrimPrefix(path[end:], ".")) {
				return true
			}
		}
	case string:
		return path == "" && v == f.Value
	case json.Number:
		return path == "" && trimFraction(string(v)) == trimFraction(f.Value)
	case bool:
		return path == "" && strconv.FormatBool(v) == f.Value
	case nil:
		return path == "" && f.Value == "null"
	}
	return false
}

// trimFraction turns 12.50 into 12.5, and 12.0 into 12. The result is always a prefix of the text.
func trimFraction(number string) string {
	if strings.Count(number, ".") != 1 || strings.ContainsAny(number, "eE") {
		return number
	}
	return strings.TrimSuffix(strings.TrimRight(number, "0"), ".")
}
