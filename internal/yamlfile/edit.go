package yamlfile

import (
	"bytes"
	"fmt"
	"regexp"
	"slices"

	"go.yaml.in/yaml/v4"

	"penstock/internal/usertext"
)

// Encode writes a value or a node as a file. It never folds a long line.
func Encode(v any) ([]byte, error) {
	file, err := yaml.Dump(v, yaml.WithV3Defaults(), yaml.WithIndent(2), yaml.WithLineWidth(-1))
	if err != nil {
		return nil, fmt.Errorf("encode YAML: %w", err)
	}
	return file, nil
}

// Edit returns a file after change has modified its document, which still has its aliases and merge keys. The file keeps
// its comments, its line endings and its empty documents. Call Detach before you modify or remove a node.
func Edit(file []byte, change func(root *yaml.Node) error) (edited []byte, err error) {
	defer catchPanic(&err)

	file = usertext.Decode(file)

	// The library misplaces comments in a file with CRLF.
	text := lineBreak.ReplaceAll(file, []byte("\n"))
	root, err := Parse(text)
	if err != nil {
		return nil, err
	}
	if root == nil {
		return nil, &Error{Line: 1, Column: 1, Message: "the file is empty"}
	}

	before, body, after := cutDocument(text, root.Line)
	if body, err = prepare(body); err != nil {
		return nil, err
	}
	var document yaml.Node
	if err := yaml.Unmarshal(body, &document); err != nil {
		return nil, syntaxError(err)
	}

	if err := change(document.Content[0]); err != nil {
		return nil, err
	}
	spellOutNulls(&document, false)
	if body, err = Encode(&document); err != nil {
		return nil, err
	}
	return WithLineEndingsOf(file, slices.Concat(before, body, after)), nil
}

var lineBreak = regexp.MustCompile(`\r\n?|\n`)

// WithLineEndingsOf converts a text with Unix line endings to CRLF, if the file uses that.
func WithLineEndingsOf(file, text []byte) []byte {
	if !bytes.Contains(file, []byte("\r\n")) {
		return text
	}
	return bytes.ReplaceAll(text, []byte("\n"), []byte("\r\n"))
}

// documentMarker matches a line that begins or ends a document. YAML allows no such line inside a value.
var documentMarker = regexp.MustCompile(`^(---|\.\.\.)(\s|$)`)

// cutDocument divides a text around the document whose content begins in firstLine. The markers stay outside the body.
func cutDocument(text []byte, firstLine int) (before, body, after []byte) {
	var start, offset, number int
	for line := range bytes.Lines(text) {
		number++

		switch {
		case !documentMarker.Match(line):
		case number < firstLine:
			start = offset + len(line)
		case number == firstLine:
			// The content shares a line with its marker, so it is moved to the next line.
			before, body, after = cutDocument(text[offset+len("---"):], 0)
			return slices.Concat(text[:offset], []byte("---\n"), before), body, after
		default:
			return text[:start], text[start:offset], text[offset:]
		}
		offset += len(line)
	}
	return text[:start], text[start:], nil
}

// spellOutNulls writes "null" for each missing value inside braces or brackets, which the library would encode as an empty string.
func spellOutNulls(n *yaml.Node, inFlow bool) {
	if inFlow && n.Kind == yaml.ScalarNode && IsNull(n) && n.Value == "" {
		n.Value = "null"
	}
	for _, child := range n.Content {
		spellOutNulls(child, inFlow || n.Style&yaml.FlowStyle != 0)
	}
}

// Detach lets the change of an Edit modify or remove part without affecting the rest of the document. Every alias that
// refers to part, or to a node inside it, becomes a copy of its value. So does part itself, if it is an alias.
func Detach(root, part *yaml.Node) {
	inside := map[*yaml.Node]bool{}
	walk(part, func(n *yaml.Node) { inside[n] = true })

	walk(root, func(n *yaml.Node) {
		if n.Kind != yaml.AliasNode || (n != part && !inside[n.Alias]) {
			return
		}
		value := copyValue(n)
		value.HeadComment, value.LineComment, value.FootComment = n.HeadComment, n.LineComment, n.FootComment

		// The library has no place for a line comment on a block, so one that had a comment is written on one line.
		if value.LineComment != "" && value.Kind != yaml.ScalarNode {
			value.Style |= yaml.FlowStyle
		}
		*n = *value
	})
}

// walk visits n and the nodes inside it, without following aliases.
func walk(n *yaml.Node, visit func(*yaml.Node)) {
	visit(n)
	for _, child := range n.Content {
		walk(child, visit)
	}
}

// copyValue returns a deep copy of n without anchors, aliases and comments. Parse has already bounded its size.
func copyValue(n *yaml.Node) *yaml.Node {
	if n.Kind == yaml.AliasNode {
		n = n.Alias
	}

	value := &yaml.Node{Kind: n.Kind, Style: n.Style, Tag: n.Tag, Value: n.Value}
	for _, child := range n.Content {
		value.Content = append(value.Content, copyValue(child))
	}
	return value
}
