package tokenfile

import (
	"slices"
	"strings"
	"time"

	"go.yaml.in/yaml/v4"

	"penstock/internal/yamlfile"
)

// tokenList is the list under the key tokens in a file that is being edited. A change to one entry leaves the others as
// they were, even if they refer to it with an alias or a merge.
type tokenList struct {
	root, list *yaml.Node
}

// setExpiry sets the key expires of the entry at index.
func (t tokenList) setExpiry(index int, expires time.Time) {
	entry := t.list.Content[index]
	yamlfile.Detach(t.root, entry)

	value := yamlfile.Lookup(entry, "expires")
	if value == nil {
		value = new(yaml.Node)
		entry.Content = append(entry.Content, &yaml.Node{Kind: yaml.ScalarNode, Value: "expires"}, value)
	}
	*value = yaml.Node{
		Kind:        yaml.ScalarNode,
		Style:       yaml.DoubleQuotedStyle,
		Value:       expires.Format(time.RFC3339),
		LineComment: value.LineComment,
	}
}

// remove deletes the entry at index with the comments inside it and directly above it. The other comments around it stay,
// because they may be about anything.
func (t tokenList) remove(index int) {
	entry := t.list.Content[index]
	yamlfile.Detach(t.root, entry)
	t.list.Content = slices.Delete(t.list.Content, index, index+1)

	// An empty line ends a comment that is not about this entry.
	above := ""
	if end := strings.LastIndex(entry.HeadComment+"\n", "\n\n"); end >= 0 {
		above = entry.HeadComment[:end]
	}

	kept := joinComments(above, footComments(entry))

	if index < len(t.list.Content) {
		next := t.list.Content[index]
		next.HeadComment = joinComments(kept, next.HeadComment)
		return
	}
	key := t.root.Content[t.keyIndex()]
	key.FootComment = joinComments(kept, key.FootComment)
}

// removeKey deletes the key tokens, and moves its comments to the end of the file.
func (t tokenList) removeKey() {
	i := t.keyIndex()
	key := t.root.Content[i]
	t.root.Content = slices.Delete(t.root.Content, i, i+2)

	if len(t.root.Content) > 0 {
		last := t.root.Content[len(t.root.Content)-2]
		last.FootComment = joinComments(last.FootComment, key.HeadComment, key.LineComment, key.FootComment)
	}
}

// keyIndex returns the index of the key tokens in the root's content.
func (t tokenList) keyIndex() int { return slices.Index(t.root.Content, t.list) - 1 }

// footComments returns the comments that stand alone below n or one of its parts. The parser gives the comment below an
// entry to one of its keys, or even to a key of the next entry.
func footComments(n *yaml.Node) string {
	var comments []string
	for _, child := range n.Content {
		comments = append(comments, footComments(child))
	}
	return joinComments(append(comments, n.FootComment)...)
}

func joinComments(comments ...string) string {
	return strings.Join(slices.DeleteFunc(comments, func(c string) bool { return c == "" }), "\n")
}
