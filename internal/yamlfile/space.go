package yamlfile

import (
	"fmt"
	"regexp"
	"strings"
	"unicode/utf8"

	"go.yaml.in/yaml/v4"
)

// falseSpace matches the characters that look like a space or like nothing, but are text to YAML. They come with text that
// was copied from a web page, or from a file with a byte order mark.
const falseSpace = `([\x{A0}\x{2000}-\x{200B}\x{202F}\x{205F}\x{3000}\x{FEFF}])`

// spacedSyntax matches the marks that YAML recognises only before a real space: a list's dash, and the colon of a key.
const spacedSyntax = `(?:-|[\w.$-]+:)`

var (
	// Inside a text, such as a French sentence, a no-break space is meant.
	falseSpaceInScalar = regexp.MustCompile(`^` + spacedSyntax + `?` + falseSpace + `|` + falseSpace + `$`)
	falseSpaceInLine   = regexp.MustCompile(`^[ \t]*(?:- +)*(?:` + spacedSyntax + ` *)?` + falseSpace)
)

// checkSpaces rejects an unquoted key or value with a false space where the author will have meant a real one. A schema
// would silently ignore such a key.
func checkSpaces(n *yaml.Node) error {
	// Aliases can bring a value here very often, so ASCII skips the pattern.
	if n.Style != 0 || utf8.RuneCountInString(n.Value) == len(n.Value) {
		return nil
	}

	match := falseSpaceInScalar.FindStringSubmatch(n.Value)
	if match == nil {
		return nil
	}
	return errorAt(n, "%s", falseSpaceMessage(match[1]+match[2]))
}

// nameCharacter replaces a syntax error that a tab, a code fence or a false space has caused, because the library names none.
func nameCharacter(text []byte, syntax *Error) *Error {
	lines := lineBreak.Split(string(text), syntax.Line+1)
	if len(lines) < syntax.Line {
		return syntax
	}

	line := []rune(lines[syntax.Line-1])
	switch rest := string(line[min(syntax.Column-1, len(line)):]); {
	case strings.HasPrefix(rest, "\t"):
		return &Error{Line: syntax.Line, Column: syntax.Column, Message: "found a tab; indent YAML with spaces"}
	case strings.HasPrefix(rest, "```"):
		return &Error{Line: syntax.Line, Column: syntax.Column, Message: "found a code fence of Markdown; remove this line"}
	}

	// A false space joins its line to the next one with content, so the parser may only fail there.
	for number := syntax.Line; number > 0; number-- {
		line := lines[number-1]
		if match := falseSpaceInLine.FindStringSubmatch(line); match != nil {
			return &Error{Line: number, Column: utf8.RuneCountInString(match[0]), Message: falseSpaceMessage(match[1])}
		}

		if content := strings.TrimSpace(line); number < syntax.Line && content != "" && content[0] != '#' {
			break
		}
	}
	return syntax
}

func falseSpaceMessage(character string) string {
	r, _ := utf8.DecodeRuneInString(character)

	name := "a special space"
	switch r {
	case '\u00A0', '\u202F':
		name = "a no-break space"
	case '\uFEFF':
		name = "a byte order mark"
	}
	return fmt.Sprintf("found %s (%U), which YAML reads as text; replace it with a plain space, or put the text in quotes", name, r)
}
