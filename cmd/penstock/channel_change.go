package main

import (
	"bytes"
	"encoding/json"
	"fmt"
	"io"
	"maps"
	"slices"
	"strings"

	"penstock/client/apitype"
	"penstock/internal/spec"
	"penstock/internal/spec/specfile"
)

// printChange prints one change to a spec. A removed emitter or source is shown by its name alone, and a new one with a
// line for each field.
func printChange(w io.Writer, c apitype.Change) {
	var fields map[string]json.RawMessage
	switch change := spec.Change(c); {
	case change.RemovesMember():
		fmt.Fprintf(w, "  - %s\n", c.Path)
	case change.AddsMember() && json.Unmarshal(c.To, &fields) == nil:
		fmt.Fprintf(w, "  + %s\n", c.Path)
		delete(fields, "name")
		for _, name := range slices.Sorted(maps.Keys(fields)) {
			printField(w, "    ", spec.Change{Path: name, To: fields[name]})
		}
	default:
		printField(w, "  ", change)
	}
}

// printField prints the old and the new value of a field on one line, unless one of them has several lines itself.
func printField(w io.Writer, indent string, c spec.Change) {
	from, to := withoutEscapes(c.From), withoutEscapes(c.To)

	parts := []spec.Change{{Path: c.Path, From: from, To: to}}
	if len(from) > 0 && len(to) > 0 && bytes.Contains(slices.Concat(from, to), []byte("\n")) {
		parts = []spec.Change{{Path: c.Path, From: from}, {Path: c.Path, To: to}}
	}

	for _, part := range parts {
		fmt.Fprintln(w, indent+strings.ReplaceAll(part.String(), "\n", "\n  "+indent))
	}
}

// withoutEscapes returns a string that has escapes in JSON, such as a transform, as a file would have it. Other values stay
// JSON, which fits on one line.
func withoutEscapes(value []byte) []byte {
	if !bytes.HasPrefix(value, []byte(`"`)) || !bytes.Contains(value, []byte(`\`)) {
		return value
	}
	return []byte(specfile.FormatValue(value))
}
