package search

import (
	"bytes"
	"slices"
	"strings"

	"penstock/client/apitype"
	"penstock/client/jsonscan"
	"penstock/event"
	"penstock/internal/fields"
)

// sampledEvents is the number of events in each page among whose fields similar names are sought.
const sampledEvents = 32

// fieldNames finds out whether any event of a page has the field of a search, whatever its value. That is usually settled by
// the first event. Otherwise it walks the JSON without decoding it, and only if the text has the field's last name.
type fieldNames struct {
	report   apitype.FieldReport
	wanted   []string // the path, and also without its "data." if it has that; nil in a search by expression
	lastName []byte

	scanner     jsonscan.Scanner
	path        []byte // of the value that the scanner is in
	sampling    bool
	same, alike []string // fields with the same last name, and with one that contains it
}

func newFieldNames(path string) *fieldNames {
	n := &fieldNames{wanted: []string{path}, lastName: []byte(path[strings.LastIndexByte(path, '.')+1:])}
	if rest, ok := strings.CutPrefix(path, "data."); ok {
		n.wanted = append(n.wanted, rest)
	}
	return n
}

// look counts an event, and notes whether it has the field.
func (n *fieldNames) look(e *event.Event) {
	n.report.Compared++
	if n.report.Present {
		return
	}

	text, err := fields.JSON(e)
	if err != nil {
		return
	}
	if slices.Contains(n.wanted, "data") {
		n.report.Present = true // It stands for the data as a whole.
		return
	}

	n.sampling = n.report.Compared <= sampledEvents
	if !n.sampling && !hasEscape(text) && !bytes.Contains(text, n.lastName) {
		return
	}

	// Look for the likeliest name even if only old events have it.
	n.sampling = n.sampling || (len(n.same) == 0 && n.hasLastName(text))
	n.scanner = jsonscan.Scanner{Text: text}
	n.walk(n.scanner.Space(0), event.MaxDepth)
}

// noteVerdict is look for a search by expression. missing is the name of the field for lack of which the event has not matched,
// or "". The field counts as absent only if that is the same one for all events.
func (n *fieldNames) noteVerdict(e *event.Event, missing string) {
	if n.report.Compared == 0 {
		n.report.Name, n.lastName = missing, []byte(missing)
	}
	if missing == "" || missing != n.report.Name {
		n.report.Present = true
	}
	n.look(e)
}

// hasLastName reports whether the text has the last name as a whole string.
func (n *fieldNames) hasLastName(text []byte) bool {
	for from := 0; from < len(text); from++ {
		i := bytes.Index(text[from:], n.lastName)
		if i < 0 {
			return false
		}

		from += i
		if from > 0 && text[from-1] == '"' && bytes.HasPrefix(text[from+len(n.lastName):], []byte(`"`)) {
			return true
		}
	}
	return false
}

// walk visits the fields of the value at an index, and returns the index after it. As in Field, a list adds nothing to a path.
func (n *fieldNames) walk(at, depth int) int {
	s := &n.scanner
	switch {
	case at < len(s.Text) && s.Text[at] == '[':
		return s.Array(at, depth, func(item int) int { return n.walk(item, depth-1) })
	case at < len(s.Text) && s.Text[at] == '{':
		return s.Object(at, depth, func(key, keyEnd, value int) int { return n.member(s.Text[key+1:keyEnd-1], value, depth-1) })
	}
	return s.Value(at, depth)
}

func (n *fieldNames) member(name []byte, value, depth int) int {
	parent := len(n.path)
	defer func() { n.path = n.path[:parent] }()

	name = unescape(name)
	if parent > 0 {
		n.path = append(n.path, '.')
	}
	n.path = append(n.path, name...)

	leadsThere := false
	for _, wanted := range n.wanted {
		if len(n.path) <= len(wanted) && wanted[:len(n.path)] == string(n.path) {
			leadsThere = true
			n.report.Present = n.report.Present || len(n.path) == len(wanted)
		}
	}

	if n.sampling && len(n.path) <= MaxTermBytes {
		n.noteSimilar(name)
		return n.walk(value, depth)
	}
	if leadsThere {
		return n.walk(value, depth)
	}
	return n.scanner.Value(value, depth)
}

// noteSimilar remembers the present path, which ends with name, if it resembles the wanted one.
func (n *fieldNames) noteSimilar(name []byte) {
	name = name[bytes.LastIndexByte(name, '.')+1:]

	list := &n.same
	if !bytes.EqualFold(name, n.lastName) {
		if len(name) <= len(n.lastName) || !bytes.Contains(bytes.ToLower(name), bytes.ToLower(n.lastName)) {
			return
		}
		list = &n.alike
	}

	if len(*list) < apitype.MaxSimilarFields && !slices.Contains(*list, string(n.path)) {
		*list = append(*list, string(n.path))
	}
}

func (n *fieldNames) result() *apitype.FieldReport {
	report := n.report
	if report.Present {
		report.Name = ""
	} else {
		similar := slices.Concat(n.same, n.alike)
		report.Similar = similar[:min(len(similar), apitype.MaxSimilarFields)]
	}
	return &report
}
