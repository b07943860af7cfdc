package yamlfile

import (
	"errors"
	"fmt"
	"regexp"
	"runtime/debug"
	"strings"

	"go.yaml.in/yaml/v4"
)

// HowToQuote ends the message about a text that YAML may have read as its own syntax.
const HowToQuote = "; put the value in single quotes, or write | and put it on the following lines"

const (
	tagMessage   = "YAML reads a value that begins with ! as a tag" + HowToQuote
	aliasMessage = "YAML reads a value that begins with * as an alias, but no anchor above has that name" + HowToQuote
	colonHint    = "a key must be followed by a colon and a space"
)

// Error is a mistake in a file.
type Error struct {
	Line, Column int // from 1
	Message      string
	Syntax       bool // whether the parser rejected the text, for a reason other than a tag or an alias
}

// Error returns LINE:COLUMN: MESSAGE.
func (e *Error) Error() string { return fmt.Sprintf("%d:%d: %s", e.Line, e.Column, e.Message) }

func errorAt(n *yaml.Node, format string, args ...any) error {
	return &Error{Line: n.Line, Column: n.Column, Message: fmt.Sprintf(format, args...)}
}

// PanicError reports a bug in this package or in the library. It leaves out the panic's value, which may quote the file.
type PanicError struct {
	Stack string
}

// Error returns the same text for every panic.
func (*PanicError) Error() string {
	return "the YAML reader failed on this file, which is a bug in Penstock; please report it"
}

// catchPanic turns a panic into an error when it is deferred. All nodes read the same token file, so a panic would
// otherwise stop them together. Reading changes no shared state, so it is safe to carry on.
func catchPanic(err *error) {
	if recover() != nil {
		*err = &PanicError{Stack: string(debug.Stack())}
	}
}

// syntaxError converts an error of the library, and adds a hint for the common mistakes. The library tells its errors
// apart only by their wording, so a test covers each case below.
func syntaxError(err error) *Error {
	load, ok := errors.AsType[*yaml.LoadError](err)
	if !ok {
		return &Error{Line: 1, Column: 1, Message: "the text is not YAML", Syntax: true}
	}

	at, message := load.Mark, load.Message
	switch {
	case load.Stage == yaml.ComposerStage:
		// The library's message has the anchor's name, which may be the rest of a password that begins with *.
		return &Error{Line: at.Line, Column: at.Column, Message: aliasMessage}
	case load.ContextMsg == "while parsing a tag", message == "found undefined tag handle":
		return &Error{Line: load.ContextMark.Line, Column: load.ContextMark.Column, Message: tagMessage}
	case message == "did not find expected key", message == "did not find expected '-' indicator",
		message == "mapping values are not allowed in this context":
		message += " (check the indentation of this line)"
	case message == "did not find expected ',' or ']'", message == "did not find expected ',' or '}'":
		message += fmt.Sprintf(" (the bracket is at %d:%d)", load.ContextMark.Line, load.ContextMark.Column)
	case strings.HasPrefix(message, "exceeded max depth"):
		return &Error{Line: at.Line, Column: at.Column, Message: limitMessage}
	case message == "could not find expected ':'":
		at, message = load.ContextMark, colonHint
	case message == "found unexpected end of stream":
		at, message = load.ContextMark, "this quote is never closed"
	}
	return &Error{Line: max(at.Line, 1), Column: max(at.Column, 1), Message: message, Syntax: true}
}

// keyLike matches the names that Penstock's keys have, and their misspellings. A token has at least 24 bytes.
var keyLike = regexp.MustCompile(`^[\w.-]{1,23}$`)

// Quotable reports whether an error may quote a key with this value. A missing space or a stray comma turns a secret into
// a key, as in {secret:abc} or {secret: abc,def}, so the key must look like a name and have a value.
func Quotable(key, value *yaml.Node) bool {
	hasValue := !IsNull(value) || value.Value != ""
	return hasValue && keyLike.MatchString(key.Value)
}

// describeKey returns a noun such as "field", followed by the key if that is safe.
func describeKey(noun string, key, value *yaml.Node) string {
	if Quotable(key, value) {
		return fmt.Sprintf("%s %q", noun, key.Value)
	}
	return noun
}

// FirstWord returns the part of a value that an error may quote. YAML appends a line that is indented too far to the value
// above it, and that line may hold a secret.
func FirstWord(value string) string {
	if end := strings.IndexAny(value, " \n"); end >= 0 {
		return value[:end]
	}
	return value
}
