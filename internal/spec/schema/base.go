package schema

import (
	"errors"
	"fmt"
	"net/url"
	"regexp"
	"strconv"
	"strings"

	"github.com/santhosh-tekuri/jsonschema/v6"
)

// A schema's base is the URL against which its relative references and ids are resolved.
const (
	pathBase = "penstock:///"

	// urnBase is the base of feature level 1. A URN has no path, so the library resolves every relative reference to the
	// URN itself.
	urnBase = "urn:penstock:schema"
)

// compileFirst compiles the first copy of s, and chooses its base. A stored schema must go on compiling and keep its
// meaning, so one that only urnBase accepts is marked as misread instead of being rejected.
func (s *Schema) compileFirst() (*validator, error) {
	v, err := newValidator(s.doc, pathBase, s.programs)
	if err == nil {
		s.base, s.misread = pathBase, v.checkRefsBelowURNs(s.doc)
		return v, nil
	}

	v, urnErr := newValidator(s.doc, urnBase, s.programs)
	if urnErr != nil {
		return nil, err
	}
	s.base, s.misread = urnBase, err
	return v, nil
}

// relativeRef matches a key that may refer to another document, in JSON without white space.
var relativeRef = regexp.MustCompile(`[rR]ef":"[^#]`)

// Misread returns an error if a valid schema refers to a file that it doesn't contain, and Compile takes that reference for
// the schema itself. A new schema must not have this fault. raw must be compact JSON.
func Misread(raw []byte) error {
	if !relativeRef.Match(raw) {
		return nil
	}

	s, err := Compile(raw)
	if err != nil {
		return err
	}
	return s.misread
}

// FitsFirstLevel reports whether a node with feature level 1 can compile a valid schema. It can't if the schema bundles
// files under relative ids, or has a pattern that needs translating.
func FitsFirstLevel(raw []byte) bool {
	s, err := Compile(raw)
	if err != nil || s.programs.hasTranslated() {
		return false
	}

	_, err = newValidator(s.doc, urnBase, s.programs)
	return err == nil
}

// checkRefsBelowURNs finds the references that are misread because the schema's own $id is a URN.
func (v *validator) checkRefsBelowURNs(doc any) error {
	var first string // by the alphabet, so that the message doesn't depend on the order of a map
	for s := range v.subschemas {
		if (s.Ref == nil && s.DynamicRef == nil) || foreign(s, v.schema) {
			continue
		}

		source, isBelowURN := sourceOf(s, doc)
		for _, key := range []string{"$ref", "$dynamicRef"} {
			ref, _ := source[key].(string)
			u, err := url.Parse(ref)
			isRelativeFile := err == nil && !u.IsAbs() && u.Path != ""
			if isBelowURN && isRelativeFile && (first == "" || u.Path < first) {
				first = u.Path
			}
		}
	}

	if first == "" {
		return nil
	}
	return outsideError(first)
}

// sourceOf returns the object in doc that s was compiled from, and whether the nearest absolute id above it is a URN.
func sourceOf(s *jsonschema.Schema, doc any) (source map[string]any, isBelowURN bool) {
	idKey := "$id"
	if s.DraftVersion == 4 {
		idKey = "id"
	}

	_, pointer, _ := strings.Cut(s.Location, "#")
	for depth, token := range strings.Split(pointer, "/") {
		if depth > 0 {
			doc = member(doc, token)
		}

		source, _ = doc.(map[string]any)
		id, _ := source[idKey].(string)
		if u, err := url.Parse(id); err == nil && u.IsAbs() {
			isBelowURN = u.Opaque != ""
		}
	}
	return source, isBelowURN
}

// member returns the member or item of doc that one token of a JSON Pointer in a URL names, or nil.
func member(doc any, token string) any {
	key, _ := url.PathUnescape(token) // the library has escaped it
	switch v := doc.(type) {
	case map[string]any:
		return v[pointerEscapes.Replace(key)]
	case []any:
		if i, err := strconv.Atoi(key); err == nil && 0 <= i && i < len(v) {
			return v[i]
		}
	}
	return nil
}

func outsideError(document string) error {
	return fmt.Errorf("%.128q is outside the schema; put it under $defs, and refer to it as #/$defs/NAME", document)
}

// noLoader rejects every document that is not built in, so that a spec means the same on every node.
type noLoader struct{}

func (noLoader) Load(string) (any, error) { return nil, errors.ErrUnsupported }
