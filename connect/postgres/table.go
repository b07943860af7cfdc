package postgres

import (
	"bytes"
	"math/big"
	"slices"
)

// table is a table of the source or of the target, as the catalog describes it.
type table struct {
	Name        string // with its schema, and quoted
	Partitioned bool   `json:",omitempty"`
	Columns     []column
	// Key is the attribute keyExtension of the table's changes.
	Key []string `json:",omitempty"`
}

// column is one column of a table.
type column struct {
	Name string
	Type string // as declared
	// Base is Type without domains and modifiers.
	Base string
	// Equals is the operator = of Base, with its schema.
	Equals string
	// Element is the catalog's name of the type behind all domains and arrays. Modifier is its length or precision, or -1.
	Element  string
	Modifier int
	Array    bool `json:",omitempty"`
	// Compound is set for composite types and ranges.
	Compound  bool `json:",omitempty"`
	Generated bool `json:",omitempty"`
	// Identity is set for GENERATED ALWAYS AS IDENTITY, which no UPDATE can set.
	Identity bool `json:",omitempty"`
	// Required is set if an INSERT needs a value.
	Required bool `json:",omitempty"`
	Indexed  bool `json:",omitempty"`
}

// indexColumns are the names of the key columns of the row i of pg_index.
const indexColumns = `ARRAY(SELECT attname FROM pg_attribute
	WHERE attrelid = i.indrelid AND attnum = ANY (i.indkey[0:i.indnkeyatts - 1]) ORDER BY attnum)`

// tableFields are arguments of json_build_object that describe the row c of pg_class as a table.
var tableFields = `'Name', format('%s.%I', c.relnamespace::regnamespace, c.relname), 'Partitioned', c.relkind = 'p',
	'Key', (SELECT ` + indexColumns + ` FROM pg_index i WHERE indrelid = c.oid AND indimmediate
		AND CASE c.relreplident WHEN 'i' THEN indisreplident WHEN 'n' THEN false ELSE indisprimary END),
	'Columns', ARRAY(SELECT (
		WITH RECURSIVE layer AS (
			SELECT 0 AS depth, a.atttypmod AS modifier, oid, typname, typtype, typcategory, typbasetype, typelem, typtypmod,
				typdefaultbin IS NOT NULL AS has_default FROM pg_type WHERE oid = a.atttypid
			UNION ALL
			SELECT depth + 1, greatest(modifier, l.typtypmod), t.oid, t.typname, t.typtype, t.typcategory, t.typbasetype, t.typelem,
				t.typtypmod, has_default
			FROM layer l, LATERAL (SELECT * FROM pg_type WHERE oid = CASE WHEN l.typtype = 'd' THEN l.typbasetype
				WHEN l.typcategory = 'A' THEN l.typelem END OFFSET 0) t)
		SELECT json_build_object('Name', a.attname, 'Type', format_type(a.atttypid, a.atttypmod),
			'Base', (SELECT format_type(oid, -1) FROM layer WHERE typtype <> 'd' ORDER BY depth LIMIT 1),
			'Equals', (SELECT ` + operator("base", "=") + ` FROM (SELECT oid AS base FROM layer WHERE typtype <> 'd' ORDER BY depth LIMIT 1) AS b),
			'Element', typname, 'Modifier', modifier, 'Compound', typtype IN ('c', 'r', 'm'),
			'Array', EXISTS (SELECT FROM layer WHERE typcategory = 'A'),
			'Generated', a.attgenerated <> '', 'Identity', a.attidentity = 'a',
			'Required', a.attnotnull AND NOT a.atthasdef AND a.attidentity = '' AND NOT has_default,
			'Indexed', EXISTS (SELECT FROM pg_index WHERE indrelid = c.oid AND a.attnum = ANY (indkey[0:indnkeyatts - 1])
				AND (indisunique OR pg_index_column_has_property(indexrelid, 1, 'orderable'))))
		FROM layer ORDER BY depth DESC LIMIT 1)
	FROM pg_attribute a WHERE attrelid = c.oid AND attnum > 0 AND NOT attisdropped ORDER BY attnum)`

// column returns the column with the given name, or nil.
func (t *table) column(name string) *column {
	if i := slices.IndexFunc(t.Columns, func(c column) bool { return c.Name == name }); i >= 0 {
		return &t.Columns[i]
	}
	return nil
}

// rounds reports whether the column's type can silently round or truncate a value. All other types raise an error instead.
func (c *column) rounds() bool {
	switch c.Element {
	case "float4", "float8", "money", "date", "time", "timetz", "name", "char":
		return true
	}
	return c.Compound || c.Modifier >= 0
}

// widerTypes lists the types that hold every value of a type, if they have no modifier.
var widerTypes = map[string][]string{
	"int2":   {"int4", "int8", "numeric", "float4", "float8"},
	"int4":   {"int8", "numeric", "float8"},
	"int8":   {"numeric"},
	"float4": {"float8", "numeric"},
	"float8": {"numeric"},
	"date":   {"timestamp", "timestamptz"},
	"jsonb":  {"json"},
	"bit":    {"varbit"},
	"cidr":   {"inet"},
}

// holds reports whether c is known to hold every value of from.
func (c *column) holds(from *column) bool {
	switch {
	case c.Modifier < 0 && (c.Element == "text" || c.Element == "varchar"):
		return !c.Array || from.Array
	case c.Array != from.Array:
		return false
	case c.Element != from.Element:
		return c.Modifier < 0 && slices.Contains(widerTypes[from.Element], c.Element)
	case c.Modifier < 0 || c.Modifier == from.Modifier:
		return true
	case from.Modifier < 0 || c.Element == "bit" || c.Element == "interval":
		return false
	case c.Element == "numeric":
		whole, fraction := digits(c.Modifier)
		fromWhole, fromFraction := digits(from.Modifier)
		return whole >= fromWhole && fraction >= fromFraction
	}
	return c.Modifier > from.Modifier
}

// digits returns how many digits a numeric type allows before and after the decimal point. After subtracting 4, the
// modifier has the precision in its upper 16 bits, and the signed scale in its lower 11 bits.
func digits(modifier int) (whole, fraction int) {
	const sign = 1 << 10
	fraction = ((modifier-4)&(2*sign-1) ^ sign) - sign
	return (modifier-4)>>16 - fraction, fraction
}

// sameValue reports whether the stored text of a column is equivalent to the text that was sent. It compares arrays,
// composite values and ranges element by element. A nil text is NULL.
func sameValue(sent, stored []byte) bool {
	if bytes.Equal(sent, stored) {
		return (sent == nil) == (stored == nil)
	}

	isSeparator := func(r rune) bool { return bytes.ContainsRune([]byte(`,{}()[]"\`), r) }
	return samePart(sent, stored) || slices.EqualFunc(bytes.FieldsFunc(sent, isSeparator), bytes.FieldsFunc(stored, isSeparator), samePart)
}

// samePart compares two scalars. It ignores trailing spaces, different spellings of a number, a time of midnight and a UTC
// offset of zero.
func samePart(sent, stored []byte) bool {
	if padding, ok := bytes.CutPrefix(stored, sent); ok && len(bytes.TrimLeft(padding, " ")) == 0 {
		return true
	}

	if a, ok := new(big.Rat).SetString(string(sent)); ok {
		b, ok := new(big.Rat).SetString(string(stored))
		return ok && a.Cmp(b) == 0
	}

	bare := func(text []byte) []byte {
		return bytes.Replace(bytes.Replace(text, []byte(" 00:00:00"), nil, 1), []byte("+00"), nil, 1)
	}
	return bytes.Equal(bare(sent), bare(stored))
}
