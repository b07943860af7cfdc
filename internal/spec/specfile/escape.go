package specfile

import (
	"fmt"
	"regexp"
	"strconv"
	"strings"

	"penstock/internal/humanize"
)

// The YAML library escapes the wrong characters for a reader: every emoji, but no bidi override. So it gets a printable
// stand-in for each such character, which consists of standInMark and the character's code in six hexadecimal digits.
const standInMark = '\uE000'

var standIn = regexp.MustCompile(string(standInMark) + `[0-9a-f]{6}`)

// maxShortEscape is the last character that fits into the four digits of \u.
const maxShortEscape = 0xffff

func withStandIns(text string) string {
	var out strings.Builder
	for _, r := range text {
		if r == standInMark || r > maxShortEscape || humanize.Hidden(r) {
			fmt.Fprintf(&out, "%c%06x", standInMark, r)
		} else {
			out.WriteRune(r)
		}
	}
	return out.String()
}

// replaceStandIns undoes withStandIns in a file. Hidden characters become escapes, so they must be in double quotes.
func replaceStandIns(file []byte) []byte {
	return standIn.ReplaceAllFunc(file, func(match []byte) []byte {
		digits := strings.TrimPrefix(string(match), string(standInMark))
		code, _ := strconv.ParseInt(digits, 16, 32) // The pattern has checked the digits.

		switch r := rune(code); {
		case !humanize.Hidden(r):
			return []byte(string(r))
		case r > maxShortEscape:
			return fmt.Appendf(nil, `\U%08x`, r)
		default:
			return fmt.Appendf(nil, `\u%04x`, r)
		}
	})
}

// escapeJSON escapes the hidden characters in the strings of a JSON text.
func escapeJSON(text []byte) (escaped []byte) {
	for _, r := range string(text) {
		// A carriage return can only be between values.
		if !humanize.Hidden(r) || r == '\r' {
			escaped = append(escaped, string(r)...)
			continue
		}

		escaped = append(escaped, humanize.EscapeJSON(r)...)
	}
	return escaped
}
