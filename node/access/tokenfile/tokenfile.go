// Package tokenfile edits a node's token file for the command line. It keeps the file's comments, and never returns a text
// that a node would reject.
package tokenfile

import (
	"bytes"
	"errors"
	"fmt"
	"os"
	"slices"
	"time"

	"github.com/goccy/go-yaml"
	yaml3 "go.yaml.in/yaml/v3"

	"penstock/client/apitype"
	"penstock/internal/spec"
	"penstock/node/access"
)

// File is a token file that a node would accept. Entries and Tokens have the same order.
type File struct {
	Path    string
	Text    []byte
	Entries []access.Entry
	Tokens  []apitype.Token
}

// Parse reads the text of the token file at path. It fails if a node would reject the file.
func Parse(path string, text []byte) (*File, error) {
	table, err := access.ParseTable(text)
	if err != nil {
		return nil, err
	}

	var file struct {
		Tokens []access.Entry `yaml:"tokens"`
	}
	err = yaml.Unmarshal(spec.TrimBOM(text), &file)
	return &File{Path: path, Text: text, Entries: file.Tokens, Tokens: table.Tokens()}, err
}

// Named returns the indexes of the tokens with a name, in ascending order. An id, unless it is empty, selects one of
// them. It fails if there is none.
func (f *File) Named(name, id string) ([]int, error) {
	var indexes []int
	for i, t := range f.Tokens {
		if t.Name == name && (id == "" || t.ID == id) {
			indexes = append(indexes, i)
		}
	}

	switch {
	case len(indexes) > 0:
		return indexes, nil
	case id != "":
		return nil, fmt.Errorf("%s has no token %q with the id %q (see `penstock token list`)", f.Path, name, id)
	}
	return nil, fmt.Errorf("%s has no token %q (see `penstock token list`)", f.Path, name)
}

// LongestValid returns the index of the token that expires last. Among equal times, that is the last in the file.
func (f *File) LongestValid(indexes []int) int {
	longest := indexes[0]
	for _, i := range indexes {
		expires := f.Tokens[i].ExpiresAt
		if expires.IsZero() {
			return i
		}
		if !expires.Before(f.Tokens[longest].ExpiresAt) {
			longest = i
		}
	}
	return longest
}

// Without returns the file's text without the tokens at the given ascending indexes.
func (f *File) Without(revoked []int) ([]byte, error) {
	return f.edited(func(items []*yaml3.Node) ([]*yaml3.Node, error) {
		for _, i := range slices.Backward(revoked) {
			items = slices.Delete(items, i, i+1)
		}
		return items, nil
	})
}

// Rotated returns the file's text with the entry added, which is itself a token file. The tokens at the ascending indexes in old
// expire at overlapEnds at the latest, and are removed if they have expired already. It also returns the last of their expiries.
func (f *File) Rotated(old []int, entry string, overlapEnds, now time.Time) ([]byte, time.Time, error) {
	var oldExpires time.Time
	text, err := f.edited(func(items []*yaml3.Node) ([]*yaml3.Node, error) {
		for _, i := range slices.Backward(old) {
			expires := f.Tokens[i].ExpiresAt
			if expires.IsZero() || expires.After(overlapEnds) {
				expires = overlapEnds
				setKey(items[i], "expires", expires.Format(time.RFC3339))
			} else if expires.Before(now) {
				items = slices.Delete(items, i, i+1)
			}
			if expires.After(oldExpires) {
				oldExpires = expires
			}
		}

		_, added, err := parseTokenList([]byte(entry))
		if err != nil {
			return nil, err
		}
		return append(items, added.Content...), nil
	})
	return text, oldExpires, err
}

var errCannotEdit = errors.New("cannot edit this YAML")

// edited returns the file's text after a change to the list of tokens, with the comments kept. It fails if a node would
// reject the result.
func (f *File) edited(change func(items []*yaml3.Node) ([]*yaml3.Node, error)) ([]byte, error) {
	doc, list, err := parseTokenList(f.Text)
	if err != nil || len(list.Content) != len(f.Tokens) {
		return nil, errCannotEdit
	}

	if list.Content, err = change(list.Content); err != nil {
		return nil, err
	}
	if root := doc.Content[0]; len(list.Content) == 0 {
		value := slices.Index(root.Content, list)
		root.Content = slices.Delete(root.Content, value-1, value+1) // "token new --add" writes the key again
	}

	var out bytes.Buffer
	e := yaml3.NewEncoder(&out)
	e.SetIndent(2)
	if err := errors.Join(e.Encode(doc), e.Close()); err != nil {
		return nil, err
	}

	_, err = access.ParseTable(out.Bytes())
	return out.Bytes(), err
}

// parseTokenList returns the document of a token file, and the list under its key tokens.
func parseTokenList(text []byte) (doc, list *yaml3.Node, _ error) {
	doc = new(yaml3.Node)
	if err := yaml3.Unmarshal(text, doc); err != nil || len(doc.Content) == 0 {
		return nil, nil, errCannotEdit
	}
	if list = valueOfKey(doc.Content[0], "tokens"); list == nil {
		return nil, nil, errCannotEdit
	}
	return doc, list, nil
}

// valueOfKey returns the value of key in a YAML mapping, or nil if the key is missing.
func valueOfKey(mapping *yaml3.Node, key string) *yaml3.Node {
	for pair := range slices.Chunk(mapping.Content, 2) {
		if pair[0].Value == key && len(pair) == 2 {
			return pair[1]
		}
	}
	return nil
}

// setKey gives a key of a mapping a text as its value.
func setKey(mapping *yaml3.Node, key, text string) {
	value := valueOfKey(mapping, key)
	if value == nil {
		value = new(yaml3.Node)
		mapping.Content = append(mapping.Content, &yaml3.Node{Kind: yaml3.ScalarNode, Value: key}, value)
	}
	*value = yaml3.Node{
		Kind:        yaml3.ScalarNode,
		Style:       yaml3.DoubleQuotedStyle,
		Value:       text,
		LineComment: value.LineComment,
	}
}

// Rewrite replaces the file's content in place, so that its owner and mode stay and a bind mount sees the change. The new
// text is padded so that one write covers all of the old text, because a node that read half of a file could miss a deny.
func (f *File) Rewrite(text []byte) error {
	file, err := os.OpenFile(f.Path, os.O_WRONLY, 0)
	if err != nil {
		return fmt.Errorf("write %s: %w", f.Path, err)
	}

	padding := bytes.Repeat([]byte{'\n'}, max(0, len(f.Text)-len(text)))
	if _, err = file.Write(slices.Concat(text, padding)); err == nil {
		err = file.Truncate(int64(len(text)))
	}
	if err = errors.Join(err, file.Sync(), file.Close()); err != nil {
		return fmt.Errorf("write %s: %w", f.Path, err)
	}
	return nil
}
