package client

import (
	"fmt"
	"regexp"
	"strings"
	"unicode"
	"unicode/utf8"
)

// Keyboards and word processors replace straight quotes by these, depending on the language.
const (
	doubleQuotes = `"“”„«»`
	singleQuotes = `'‘’`
)

// span is a range of bytes in a typedText.
type span struct{ from, to int }

func (s span) empty() bool { return s.from >= s.to }

// typedText is a text in which the quoted parts are known.
type typedText struct {
	text string
	// mask has the length of text. Each quoted part is a straight quote followed by tildes, and all white space is spaces.
	mask   string
	quoted map[span]string // the contents of the quoted parts
}

func scanText(text string) typedText {
	t := typedText{text: text, quoted: map[span]string{}}

	var mask strings.Builder
	for at := 0; at < len(text); at = mask.Len() {
		r, size := utf8.DecodeRuneInString(text[at:])
		content, end, isQuoted := quotedAt(text, at)
		switch {
		case isQuoted:
			t.quoted[span{at, end}] = content
			mask.WriteString(`"` + strings.Repeat("~", end-at-1))
		case unicode.IsSpace(r):
			mask.WriteString(strings.Repeat(" ", size))
		default:
			mask.WriteString(text[at : at+size])
		}
	}

	t.mask = mask.String()
	return t
}

// quotedAt reads the quoted part that begins at an index, if one does. A quote inside a word, as in O'Brien, neither begins nor
// ends one. A backslash escapes a quote or a backslash.
func quotedAt(text string, at int) (content string, end int, ok bool) {
	opening, size := utf8.DecodeRuneInString(text[at:])
	before, _ := utf8.DecodeLastRuneInString(text[:at])

	quotes := doubleQuotes
	if strings.ContainsRune(singleQuotes, opening) {
		quotes = singleQuotes
	}
	if !strings.ContainsRune(quotes, opening) || inWord(before) {
		return "", 0, false
	}

	// Straight quotes can enclose curly ones.
	if opening < utf8.RuneSelf && strings.ContainsRune(text[at+size:], opening) {
		quotes = string(opening)
	}

	var out strings.Builder
	for end = at + size; end < len(text); {
		r, size := utf8.DecodeRuneInString(text[end:])
		next, nextSize := utf8.DecodeRuneInString(text[end+size:])
		switch {
		case r == '\\' && strings.ContainsRune(quotes+`\`, next):
			out.WriteRune(next)
			size += nextSize
		case strings.ContainsRune(quotes, r) && !inWord(next):
			return out.String(), end + size, true
		default:
			out.WriteString(text[end : end+size])
		}
		end += size
	}
	return "", 0, false
}

func inWord(r rune) bool { return unicode.IsLetter(r) || unicode.IsDigit(r) }

func (t typedText) raw(s span) string    { return t.text[s.from:s.to] }
func (t typedText) masked(s span) string { return t.mask[s.from:s.to] }

func (t typedText) trim(s span) span {
	s.from = s.to - len(strings.TrimLeft(t.masked(s), " "))
	s.to = s.from + len(strings.TrimRight(t.masked(s), " "))
	return s
}

// lastByteBefore returns the last byte before s that is not a space, or "".
func (t typedText) lastByteBefore(s span) string {
	before := strings.TrimRight(t.mask[:s.from], " ")
	return before[max(0, len(before)-1):]
}

// findAll returns each match of a pattern in the mask of s, followed by its groups.
func (t typedText) findAll(pattern *regexp.Regexp, s span) (matches [][]span) {
	for _, indexes := range pattern.FindAllStringSubmatchIndex(t.masked(s), -1) {
		var groups []span
		for i := 0; i < len(indexes); i += 2 {
			groups = append(groups, span{s.from + indexes[i], s.from + indexes[i+1]})
		}
		matches = append(matches, groups)
	}
	return matches
}

// value returns the content of s if it is one quoted part, and otherwise s as it was typed, which may be a piece of JSON.
func (t typedText) value(s span) (string, error) {
	if content, ok := t.quoted[s]; ok {
		return content, nil
	}

	text := t.raw(s)
	first, size := utf8.DecodeRuneInString(text)
	if strings.ContainsRune(doubleQuotes, first) && !strings.ContainsAny(text[size:], doubleQuotes) {
		return "", fmt.Errorf("%.64s has no closing quote", text)
	}
	return text, nil
}
