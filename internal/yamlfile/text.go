package yamlfile

import (
	"bytes"
	"encoding/json"
	"fmt"
	"regexp"
	"strconv"
	"unicode/utf8"

	"penstock/internal/usertext"
)

// versionHeader matches the line %YAML 1.2 above a document's marker, and captures the text around the percent sign. The
// marker shows that the line is not a part of a value.
var versionHeader = regexp.MustCompile(`(^|[\r\n])%(YAML[ \t]+1\.2(?:[ \t]*(?:#[^\r\n]*)?[\r\n])+---)`)

// prepare returns a file in a form that the library reads correctly. The lines keep their numbers.
func prepare(file []byte) ([]byte, error) {
	text := usertext.Decode(file)

	// The library accepts only the header of YAML 1.1, which has no effect on how it reads the rest, so ours becomes a comment.
	text = versionHeader.ReplaceAll(text, []byte("${1}#${2}"))

	if json.Valid(text) {
		text = jsonOnly.ReplaceAllFunc(text, escapeForYAML)
	}
	return text, checkCharacters(text)
}

// jsonOnly matches what a JSON string may contain but a YAML string may not: surrogates, in pairs as Python and PHP write
// an emoji or alone, and the characters of needsEscape. It also matches an escaped backslash, so that the text after one
// isn't mistaken for an escape.
var jsonOnly = regexp.MustCompile(
	`\\\\|\\u[dD][89abAB]..\\u[dD][c-fC-F]..|\\u[dD][89a-fA-F]..|[\x{85}\x{2028}\x{2029}\x{FFFE}\x{FFFF}]`)

// escapeForYAML rewrites a match of jsonOnly as a YAML escape with the same meaning.
func escapeForYAML(match []byte) []byte {
	var character string
	_ = json.Unmarshal(fmt.Appendf(nil, `"%s"`, match), &character) // The match is a part of a valid JSON string.

	quoted := strconv.QuoteToASCII(character)
	return []byte(quoted[1 : len(quoted)-1])
}

// maxCommas bounds the parser's memory, because it holds all the tokens between two brackets before it builds a node. A
// map with this many keys would not fit into maxMemory anyway.
const maxCommas = maxMemory / (2 * nodeCost)

// checkCharacters rejects the characters that the library would either reject without a position, or silently take for a
// line break although an editor shows none. It also rejects what would exhaust the memory inside the parser.
func checkCharacters(text []byte) error {
	line, column, commas := 1, 1, 0
	for len(text) > 0 {
		r, size := utf8.DecodeRune(text)
		text = text[size:]
		if r == ',' {
			commas++
		}

		switch {
		case commas > maxCommas:
			message := fmt.Sprintf("the document has more than %d commas by here, so it may need more than %dMiB of memory",
				maxCommas, maxMemory>>20)
			return &Error{Line: line, Column: column, Message: message}
		case r == '%' && column == 1 && bytes.HasPrefix(text, []byte("TAG")):
			// The parser would copy the directive's prefix into every node that uses it.
			return &Error{Line: line, Column: column, Message: "%TAG is not supported; remove this line"}
		case r == utf8.RuneError && size == 1:
			return &Error{Line: line, Column: column, Message: "the text is not UTF-8; save the file with that encoding"}
		case r == 0:
			return &Error{Line: line, Column: column, Message: "found the invisible character U+0000; " + usertext.ZeroByteAdvice}
		case needsEscape(r):
			message := fmt.Sprintf(`found the invisible character %U; remove it, or write \u%04X in double quotes`, r, r)
			return &Error{Line: line, Column: column, Message: message}
		case r == '\n', r == '\r' && !bytes.HasPrefix(text, []byte("\n")):
			line, column = line+1, 1
		case r != '\uFEFF': // The library skips a second byte order mark, so a directive can follow it.
			column++
		}
	}
	return nil
}

func needsEscape(r rune) bool {
	switch r {
	case '\t', '\n', '\r':
		return false
	case '\u0085', '\u2028', '\u2029', '\uFFFE', '\uFFFF':
		return true
	}
	return r < ' '
}
