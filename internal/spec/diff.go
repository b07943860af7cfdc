package spec

import (
	"bytes"
	"encoding/json"
	"fmt"
	"maps"
	"slices"
	"strings"

	"penstock/internal/humanize"
	"penstock/internal/spec/schema"
)

// Change is one field that differs between two specs. From is empty for an addition, To for a removal.
type Change struct {
	Path string          `json:"path"`
	From json.RawMessage `json:"from,omitempty"`
	To   json.RawMessage `json:"to,omitempty"`
}

// AddsMember reports whether the change adds a whole emitter or source.
func (c Change) AddsMember() bool { return c.isMember() && len(c.From) == 0 }

// RemovesMember reports whether the change removes a whole emitter or source.
func (c Change) RemovesMember() bool { return c.isMember() && len(c.To) == 0 }

func (c Change) isMember() bool {
	return strings.HasSuffix(c.Path, "]") && !strings.Contains(c.Path, "].")
}

// maxShown bounds a value in Change.String, in bytes.
const maxShown = 2000

// String formats the change on one line.
func (c Change) String() string {
	return changeLine(c.Path, humanize.Truncate(string(c.From), maxShown), humanize.Truncate(string(c.To), maxShown))
}

func changeLine(path, from, to string) string {
	switch {
	case from == "":
		return fmt.Sprintf("+ %s: %s", path, to)
	case to == "":
		return fmt.Sprintf("- %s: %s", path, from)
	}
	return fmt.Sprintf("~ %s: %s -> %s", path, from, to)
}

// Diff lists the fields that differ between two specs, with their values as JSON. It matches emitters by
// name. from is nil for a new channel.
func Diff(from, to *Channel) []Change {
	var all []Change
	diffValues(&all, "", valueOf(from), valueOf(to))
	return all
}

// RedactedValues returns a function that looks up the Path of a Change in the ForAdmins form of the spec. It returns JSON,
// or nil if the spec has no such field.
func (c *Channel) RedactedValues() func(path string) json.RawMessage {
	root := valueOf(forAdminsOrNil(c))
	return func(path string) json.RawMessage { return encoded(valueAt(root, "", path)) }
}

// valueAt searches value, whose own path is at. It cannot split the path, because a key may contain dots.
func valueAt(value any, at, path string) any {
	if at == path {
		return value
	}
	if !strings.HasPrefix(path, at) {
		return nil
	}

	object, _ := value.(map[string]any)
	for key, child := range object {
		if found := valueAt(child, joinPath(at, key), path); found != nil {
			return found
		}
	}
	return nil
}

// valueOf returns the spec as decoded JSON, with its defaults applied. Emitters and sources are keyed by name, so that
// reordering them is not a change. It does not redact secrets.
func valueOf(c *Channel) any {
	if c == nil {
		return nil
	}

	full := c.clone()
	full.ApplyDefaults()
	b, _ := json.Marshal(full) // schema.DecodeJSON fails if this does
	doc, err := schema.DecodeJSON(b)
	m, ok := doc.(map[string]any)
	if err != nil || !ok {
		return nil
	}

	m["emitters"], m["sources"] = keyedByName(m["emitters"]), keyedByName(m["sources"])
	return m
}

func keyedByName(value any) map[string]any {
	byName := map[string]any{}
	list, _ := value.([]any)
	for _, e := range list {
		if e, ok := e.(map[string]any); ok {
			name, _ := e["name"].(string)
			byName[name] = e
		}
	}
	return byName
}

// diffValues appends the differences between two decoded JSON values to all.
func diffValues(all *[]Change, path string, from, to any) {
	a, isA := from.(map[string]any)
	b, isB := to.(map[string]any)

	// Compare two objects key by key. The channel, its emitters and its sources are also compared that way if one side
	// is absent.
	bothObjects := isA && isB
	addedOrRemoved := (isA && to == nil) || (isB && from == nil)
	topLevel := path == "" || path == "emitters" || path == "sources"
	byKey := bothObjects || (topLevel && addedOrRemoved)
	if byKey && !isShownWhole(path, len(a)+len(b)) {
		keys := slices.AppendSeq(slices.Collect(maps.Keys(a)), maps.Keys(b))
		slices.Sort(keys)
		for _, k := range slices.Compact(keys) {
			diffValues(all, joinPath(path, k), a[k], b[k])
		}
		return
	}

	x, y := encoded(from), encoded(to)
	if !slices.Equal(x, y) {
		*all = append(*all, Change{Path: path, From: x, To: y})
	}
}

// maxDiffKeys is the most keys, old and new together, that are compared one by one.
const maxDiffKeys = 2 * MaxEmitters

// isShownWhole reports whether an object is compared as a single value. keys counts its old and new keys. The spec's author
// chooses the keys of schemas and of a plugin's configuration, and each change below a key would repeat that key.
func isShownWhole(path string, keys int) bool {
	return path == "schema" || strings.HasPrefix(path, "schemas.") || strings.Contains(path, ".plugin.config.") || keys > maxDiffKeys
}

func joinPath(path, key string) string {
	switch path {
	case "":
		return key
	case "emitters", "sources":
		return path + "[" + key + "]"
	}
	return path + "." + key
}

func encoded(v any) json.RawMessage {
	if v == nil {
		return nil
	}

	var b bytes.Buffer
	out := json.NewEncoder(&b)
	out.SetEscapeHTML(false) // people read filters and URLs
	_ = out.Encode(v)        // v was decoded from JSON
	return bytes.TrimSpace(b.Bytes())
}
