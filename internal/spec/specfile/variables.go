package specfile

import (
	"errors"
	"fmt"
	"regexp"
	"strings"
	"unicode"

	"github.com/goccy/go-yaml/lexer"
	"github.com/goccy/go-yaml/token"

	"penstock/internal/spec"
)

// Variables holds the values for $(NAME) in channel files, by name. The command line replaces them before it parses a
// file, so unlike the secret behind ${env:NAME}, a value becomes a part of the stored spec.
type Variables map[string]string

const (
	namePattern = `[A-Za-z_][A-Za-z0-9_]*`

	// maxValueBytes is the limit of a URL or another text in a spec.
	maxValueBytes = 4096
)

var (
	variableName = regexp.MustCompile(`^` + namePattern + `$`)

	// reference matches $(NAME), and its escaped form $$(NAME).
	reference = regexp.MustCompile(`\$?\$\(` + namePattern + `\)`)
)

// Set adds or replaces a variable, given as NAME=VALUE. The value is taken literally.
func (v Variables) Set(assignment string) error {
	name, value, found := strings.Cut(assignment, "=")
	if !found || !variableName.MatchString(name) {
		return errors.New("want NAME=VALUE, where the name has letters, digits and underscores")
	}
	if len(value) > maxValueBytes {
		return fmt.Errorf("the value of %s has %d bytes, and the limit is %d", name, len(value), maxValueBytes)
	}
	if strings.ContainsFunc(value, unicode.IsControl) {
		return fmt.Errorf("the value of %s has a line break or another control character", name)
	}

	v[name] = value
	return nil
}

// Load calls Set for each line of a file, except for empty lines and those that begin with #.
func (v Variables) Load(file []byte) error {
	for i, line := range strings.Split(string(spec.TrimBOM(file)), "\n") {
		line = strings.TrimSpace(line)
		if line == "" || strings.HasPrefix(line, "#") {
			continue
		}
		if err := v.Set(line); err != nil {
			return fmt.Errorf("line %d: %w", i+1, err)
		}
	}
	return nil
}

// Expand replaces the variables in a channel file, which keeps its line numbers. It fails if a variable outside a comment
// has no value, or if YAML would read a value as syntax, so a value can neither add a key nor be cut short.
func (v Variables) Expand(file []byte) ([]byte, error) {
	if !reference.Match(file) {
		return file, nil
	}

	file = spec.TrimBOM(file)
	before := lexer.Tokenize(string(file))
	if err := v.checkDefined(before); err != nil {
		return nil, err
	}

	// Replacing in the whole text must give the same tokens as replacing in each token.
	expanded := v.replace(string(file))
	after := lexer.Tokenize(expanded)
	for i, t := range before {
		if i < len(after) && v.expandsTo(t, after[i]) {
			continue
		}
		return nil, fmt.Errorf("%d:%d: YAML would misread the value of a variable here; put the text in quotes that the value does not contain",
			t.Position.Line, t.Position.Column)
	}
	return []byte(expanded), nil
}

func (v Variables) checkDefined(tokens token.Tokens) error {
	var errs []error
	reported := map[string]bool{}

	for _, t := range tokens {
		if t.Type == token.CommentType {
			continue
		}
		for _, match := range reference.FindAllString(t.Value, -1) {
			name, escaped := parseReference(match)
			if _, defined := v[name]; defined || escaped || reported[name] {
				continue
			}
			reported[name] = true
			errs = append(errs, fmt.Errorf("%d:%d: the variable %s has no value; pass --var %[3]s=VALUE or --var-file, or write $$(%[3]s) for the text itself",
				t.Position.Line, t.Position.Column, name))
		}
	}
	return errors.Join(errs...)
}

func (v Variables) expandsTo(before, after *token.Token) bool {
	if before.Type == token.CommentType {
		return after.Type == token.CommentType
	}

	// Plain text may become a number or a boolean, but a null would silently select the key's default.
	becameNull := after.Type == token.NullType && before.Type != token.NullType
	return after.Value == v.replace(before.Value) && after.Indicator == before.Indicator && !becameNull
}

func (v Variables) replace(text string) string {
	return reference.ReplaceAllStringFunc(text, func(match string) string {
		name, escaped := parseReference(match)
		if escaped {
			return match[1:]
		}
		return v[name]
	})
}

func parseReference(match string) (name string, escaped bool) {
	return strings.Trim(match, "$()"), strings.HasPrefix(match, "$$")
}

// EscapeVariables protects any text that looks like a variable, so that Expand returns the original file.
func EscapeVariables(file []byte) []byte {
	return reference.ReplaceAll(file, []byte("$$$0"))
}
