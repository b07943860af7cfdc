package yamlfile

import (
	"bytes"
	"encoding/json"
	"fmt"
	"regexp"
	"strconv"
	"unicode/utf8"
)

// TrimBOM removes the byte order mark with which some editors begin a file.
func TrimBOM(file []byte) []byte { return bytes.TrimPrefix(file, []byte("\uFEFF")) }

// versionHeader matches a file that begins with %YAML 1.2, up to the version's last digit.
var versionHeader = regexp.MustCompile(`\A((?:[ \t]*(?:#.*)?\r?\n)*%YAML[ \t]+1\.)2\b`)

// prepare returns a file in a form that the library reads correctly. The lines keep their numbers.
func prepare(file []byte) ([]byte, error) {
	text := TrimBOM(file)

	// The library accepts only the header of YAML 1.1, which has no effect on how it reads the rest.
	text = versionHeader.ReplaceAll(text, []byte("${1}1"))

	if json.Valid(text) {
		text = jsonOnly.ReplaceAllFunc(text, escapeForYAML)
	}
	return text, checkCharacters(text)
}

// jsonOnly matches what a JSON string may contain but a YAML string may not: the surrogate pairs with which Python and PHP
// write an emoji, and the characters that YAML 1.1 takes for line breaks. It also matches an escaped backslash, so that
// the text after one isn't mistaken for an escape.
var jsonOnly = regexp.MustCompile(`\\\\|\\u[dD][89abAB]..\\u[dD][c-fC-F]..|[\x{85}\x{2028}\x{2029}]`)

// escapeForYAML rewrites a match of jsonOnly as a YAML escape with the same meaning.
func escapeForYAML(match []byte) []byte {
	var character string
	_ = json.Unmarshal(fmt.Appendf(nil, `"%s"`, match), &character) // The match is a part of a valid JSON string.

	quoted := strconv.QuoteToASCII(character)
	return []byte(quoted[1 : len(quoted)-1])
}

// checkCharacters rejects the characters that the library would either reject without a position, or silently take for a
// line break although an editor shows none.
func checkCharacters(text []byte) error {
	line, column := 1, 1
	for len(text) > 0 {
		r, size := utf8.DecodeRune(text)
		text = text[size:]

		switch {
		case r == utf8.RuneError && size == 1:
			return &Error{Line: line, Column: column, Message: "the text is not UTF-8; save the file with that encoding"}
		case needsEscape(r):
			message := fmt.Sprintf(`found the invisible character %U; remove it, or write \u%04X in double quotes`, r, r)
			return &Error{Line: line, Column: column, Message: message}
		case r == '\n', r == '\r' && !bytes.HasPrefix(text, []byte("\n")):
			line, column = line+1, 1
		default:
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
