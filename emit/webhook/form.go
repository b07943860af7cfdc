package webhook

import (
	"bytes"
	"net/url"
	"slices"
	"strings"

	"penstock/event"
)

// formWithFields returns a copy of an encoded form that has the fields, and no pair that could override one of them.
//
// The fields come first, because many servers ignore all pairs after the first thousand, and an event could otherwise
// push a field beyond that limit.
func formWithFields(form []byte, fields []field) []byte {
	var pairs [][]byte
	var reserved []formName
	for _, f := range fields {
		name := formNameOf(f.pointer)
		pairs = append(pairs, []byte(url.QueryEscape(name)+"="+url.QueryEscape(f.value)))
		reserved = append(reserved, parseFormName(name))
	}
	out := bytes.Join(pairs, []byte("&"))

	for pair := range bytes.SplitSeq(form, []byte("&")) {
		escaped, _, _ := bytes.Cut(pair, []byte("="))
		name, err := url.QueryUnescape(string(escaped))
		if err != nil || name == "" || slices.ContainsFunc(reserved, parseFormName(name).overlaps) {
			continue
		}
		out = append(out, '&')
		out = append(out, pair...)
	}
	return out
}

// formNameOf turns the JSON Pointer /auth/token into auth[token].
func formNameOf(pointer string) string {
	tokens := slices.Collect(event.PointerTokens(pointer))
	name := tokens[0]
	for _, token := range tokens[1:] {
		name += "[" + token + "]"
	}
	return name
}

// formName is the name of a pair, without the differences that some servers ignore. ASP.NET ignores case, and Rack
// ignores stray brackets. PHP ends a name at a NUL, drops leading spaces, and reads a dot, a space or an unclosed
// bracket as an underscore.
type formName struct {
	keys []string // from the outside in
	flat string   // the keys, joined by underscores
}

var underscored = strings.NewReplacer(".", "_", " ", "_")

func parseFormName(name string) formName {
	name, _, _ = strings.Cut(name, "\x00")
	name = strings.ToLower(strings.ToUpper(name))
	name = underscored.Replace(strings.TrimSpace(name))
	keys := strings.FieldsFunc(name, func(r rune) bool { return r == '[' || r == ']' })
	return formName{keys: keys, flat: strings.Join(keys, "_")}
}

// overlaps reports whether a server could take both names for the same place, or one for a part of the other.
func (n formName) overlaps(other formName) bool {
	shared := min(len(n.keys), len(other.keys))
	return n.flat == other.flat || slices.Equal(n.keys[:shared], other.keys[:shared])
}
