package postgres

import (
	"bytes"
	"encoding/json"
	"errors"
	"fmt"
	"maps"
	"slices"
	"strconv"
	"strings"

	"penstock/plugin"
)

const (
	opInsert   = "insert"
	opUpdate   = "update"
	opDelete   = "delete"
	opTruncate = "truncate"
)

// keyExtension is the attribute with the names of the row's key columns, as a JSON array. The source and the target
// may have different keys, and the server does not send the old key of most updates.
const keyExtension = "keycolumns"

// earlyExtension marks an update to a table whose snapshot is not finished, so the receiver may not have the row yet. If
// the update is missing a column, the snapshot delivers the whole row later.
const earlyExtension = "beforesnapshot"

// gapExtension is on every change after a skipped gap. It has the time of the last skip, in Unix milliseconds.
const gapExtension = "aftergap"

// oidExtension has the OID of the change's table, which tells it from an earlier table with the same name.
const oidExtension = "tableoid"

// snapshotType is the type of an event with an existing row.
const snapshotType = "postgres.snapshot"

// change is the data of a change event. The source writes it, and the sink applies it.
type change struct {
	Op    string `json:"op"`
	Table string `json:"table"`

	// Before is the old replica identity. The server omits it from most updates that do not change it.
	Before row `json:"before"`
	After  row `json:"after"`
	// Unchanged names the columns that After lacks, because the server does not log an unchanged TOAST value.
	Unchanged []string `json:"unchanged"`

	// key comes from keyExtension. It is empty if no key is known, and nil if the event lacks the attribute.
	key []string
	// early comes from earlyExtension.
	early bool
	// gap comes from gapExtension.
	gap string
	// oid comes from oidExtension. Changes that 0.3.0 has read lack it.
	oid string
	// source is the event's.
	source string
	// existing is set for a row of a snapshot.
	existing bool
}

// row maps column names to values. A value is nil, a bool, a json.Number, or a string in PostgreSQL's text format.
type row map[string]any

func (r row) names() []string { return slices.Sorted(maps.Keys(r)) }

// text returns a column's value as PostgreSQL reads it, or nil for NULL.
func (r row) text(name string) []byte {
	switch v := r[name].(type) {
	case nil:
		return nil
	case string:
		return append([]byte{}, v...)
	default:
		text, _ := json.Marshal(v) // it was decoded from JSON
		return text
	}
}

func decodeChange(e *plugin.Event) (c change, err error) {
	data, err := e.Fields()
	if err != nil {
		return c, fmt.Errorf("the data %w", err)
	}

	c.existing = e.Type == snapshotType
	d := json.NewDecoder(bytes.NewReader(data))
	d.UseNumber()
	if d.Decode(&c) != nil || !slices.Contains([]string{opInsert, opUpdate, opDelete, opTruncate}, c.Op) {
		return c, errors.New("the data is not a change from the source postgres")
	}

	if key := e.Extension(keyExtension); key != "" && json.Unmarshal([]byte(key), &c.key) != nil {
		return c, fmt.Errorf("the attribute %s is not a JSON array of names", keyExtension)
	}
	if c.gap = e.Extension(gapExtension); strings.Trim(c.gap, "0123456789") != "" {
		return change{}, fmt.Errorf("the attribute %s is not a number", gapExtension)
	}
	if c.oid = e.Extension(oidExtension); c.oid != "" {
		if _, err := strconv.ParseUint(c.oid, 10, 32); err != nil {
			return change{}, fmt.Errorf("the attribute %s is not an OID", oidExtension)
		}
	}
	c.source = e.Source
	c.early = e.Extension(earlyExtension) != ""
	return c, nil
}

// encode returns the change as JSON. It avoids encoding/json, which escapes more than JSON requires and replaces invalid
// UTF-8.
func (c change) encode() []byte {
	out := appendString([]byte(`{"op":"`+c.Op+`","table":`), c.Table)
	out = appendRow(out, `,"before":`, c.Before)
	out = appendRow(out, `,"after":`, c.After)
	if len(c.Unchanged) > 0 {
		out = appendNames(append(out, `,"unchanged":`...), c.Unchanged)
	}
	return append(out, '}')
}

func appendRow(out []byte, label string, r row) []byte {
	if len(r) == 0 {
		return out
	}

	out = append(append(out, label...), '{')
	for i, name := range r.names() {
		if i > 0 {
			out = append(out, ',')
		}
		out = append(appendString(out, name), ':')
		switch v := r[name].(type) {
		case nil:
			out = append(out, "null"...)
		case string:
			out = appendString(out, v)
		default:
			out = fmt.Append(out, v)
		}
	}
	return append(out, '}')
}

func appendNames(out []byte, names []string) []byte {
	out = append(out, '[')
	for i, name := range names {
		if i > 0 {
			out = append(out, ',')
		}
		out = appendString(out, name)
	}
	return append(out, ']')
}

// jsonEscapes has the letter that follows the backslash, for each byte that has a short escape.
var jsonEscapes = [256]byte{'"': '"', '\\': '\\', '\b': 'b', '\f': 'f', '\n': 'n', '\r': 'r', '\t': 't'}

func appendString(out []byte, s string) []byte {
	out = append(slices.Grow(out, len(s)+2), '"')
	for i := range len(s) {
		switch c := s[i]; {
		case jsonEscapes[c] != 0:
			out = append(out, '\\', jsonEscapes[c])
		case c < ' ':
			out = fmt.Appendf(out, `\u%04x`, c)
		default:
			out = append(out, c)
		}
	}
	return append(out, '"')
}
