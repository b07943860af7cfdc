package humanize

import (
	"fmt"
	"regexp"
	"strings"
	"unicode"
	"unicode/utf16"
)

// Hidden reports whether a character has no shape, or changes how its neighbours look.
func Hidden(r rune) bool {
	if r < 0x7f {
		return r < ' ' && r != '\n' && r != '\t'
	}
	return unicode.In(r, unicode.Cc, unicode.Cf, unicode.Zl, unicode.Zp)
}

// EscapeJSON returns JSON's escape for a character, which is a surrogate pair beyond U+FFFF.
func EscapeJSON(r rune) (escape string) {
	for _, unit := range utf16.AppendRune(nil, r) {
		escape += fmt.Sprintf(`\u%04x`, unit)
	}
	return escape
}

var plainWord = regexp.MustCompile(`^[\w./:,+@-]+$`)

// Shell quotes a value, so that a shell passes on exactly its bytes. Producers choose some values, and people paste
// the commands that we show.
func Shell(value string) string {
	if plainWord.MatchString(value) {
		return value
	}

	// Single quotes are not enough for a backslash, because in fish it escapes a quote.
	needsEscape := func(r rune) bool { return r < ' ' || r == '\\' || Hidden(r) }
	if !strings.ContainsFunc(value, needsEscape) {
		return "'" + strings.ReplaceAll(value, "'", `'\''`) + "'"
	}

	var out strings.Builder
	for _, b := range []byte(value) {
		if b < ' ' || b > '~' || b == '\'' || b == '\\' || b == '!' {
			fmt.Fprintf(&out, `\x%02x`, b)
		} else {
			out.WriteByte(b)
		}
	}
	return "$'" + out.String() + "'"
}
