package console

import (
	"fmt"
	"regexp"
	"strings"

	"penstock/internal/humanize"
)

// fieldValue matches what a form sends back. Nothing else can match, because html/template escapes quotes and brackets in all text.
var fieldValue = regexp.MustCompile(`<textarea[^>]*>[^<]*|\svalue="[^"]*"`)

// visiblePage makes the hidden characters in a page's text visible. The values of fields keep theirs, because an escape would
// change what a person has typed.
func visiblePage(page string) string {
	if !strings.ContainsFunc(page, humanize.Hidden) {
		return page
	}

	var out strings.Builder
	done := 0
	for _, field := range fieldValue.FindAllStringIndex(page, -1) {
		out.WriteString(visible(page[done:field[0]]))
		out.WriteString(replaceHidden(page[field[0]:field[1]], characterReference))
		done = field[1]
	}
	out.WriteString(visible(page[done:]))
	return out.String()
}

// visible replaces each hidden character with JSON's escape for it, such as \u202e. Data that is copied from a page thus keeps
// its meaning.
func visible(text string) string { return replaceHidden(text, humanize.EscapeJSON) }

// characterReference returns HTML that a browser reads as exactly this character. A carriage return needs that.
func characterReference(r rune) string {
	// Browsers take the references to C1 controls for those of Windows-1252.
	if r >= 0x80 && r <= 0x9f {
		return string(r)
	}
	return fmt.Sprintf("&#%d;", r)
}

func replaceHidden(text string, replacement func(rune) string) string {
	if !strings.ContainsFunc(text, humanize.Hidden) {
		return text
	}

	var out strings.Builder
	for _, r := range text {
		if humanize.Hidden(r) {
			out.WriteString(replacement(r))
		} else {
			out.WriteRune(r)
		}
	}
	return out.String()
}
