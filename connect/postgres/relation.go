package postgres

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"hash/fnv"
	"regexp"
	"slices"

	"github.com/jackc/pglogrepl"
	"github.com/jackc/pgx/v5/pgtype"

	"penstock/plugin"
)

// relation is a published table. It turns the table's rows into records.
type relation struct {
	// These are in the encoding that text decodes.
	name    string
	columns []*pglogrepl.RelationMessageColumn
	key     []string
	text    *charset

	subject, keyColumns string // attributes of each event
}

// From "Logical Replication Message Formats" in PostgreSQL's manual.
const (
	identityFull = 'f'
	flagIdentity = 1
)

// plainTypes become JSON values instead of strings.
var plainTypes = map[string]uint32{
	"bool": pgtype.BoolOID, "int2": pgtype.Int2OID, "int4": pgtype.Int4OID, "int8": pgtype.Int8OID,
	"float4": pgtype.Float4OID, "float8": pgtype.Float8OID, "numeric": pgtype.NumericOID,
}

var controlCharacter = regexp.MustCompile(`\p{Cc}`)

// newRelation needs the base type of each domain in m, as the description of a query's result has it.
// text decodes the names in m and the values of the rows.
func newRelation(ctx context.Context, catalog querier, text *charset, m *pglogrepl.RelationMessage) (*relation, error) {
	r := &relation{name: m.Namespace + "." + m.RelationName, columns: m.Columns, text: text}
	for _, column := range m.Columns {
		if column.Flags&flagIdentity != 0 {
			r.key = append(r.key, column.Name)
		}
	}
	if m.ReplicaIdentity == identityFull {
		// Every column is flagged, but the key of a row must survive an update.
		primary, err := list[[]byte](ctx, catalog, `SELECT convert_to(attname, 'SQL_ASCII') FROM pg_constraint
			JOIN pg_attribute ON attrelid = conrelid AND attnum = ANY (conkey)
			WHERE contype = 'p' AND NOT condeferrable AND conrelid = $1::bigint::oid ORDER BY attnum`, int64(m.RelationID))
		if err != nil {
			return nil, fmt.Errorf("read the primary key of %q: %w", r.name, err)
		}
		r.key = sentKey(primary, r.key)
	}
	var subjectErr, keyErr error
	r.subject, subjectErr = text.name(ctx, r.name)
	r.keyColumns, keyErr = text.name(ctx, string(appendNames(nil, r.key)))
	// JSON allows some control characters that an attribute does not.
	r.keyColumns = controlCharacter.ReplaceAllStringFunc(r.keyColumns, func(c string) string { return fmt.Sprintf(`\u%04x`, []rune(c)[0]) })
	return r, errors.Join(subjectErr, keyErr)
}

// sentKey returns nil unless the rows have all columns of the key.
func sentKey(primary [][]byte, sent []string) (key []string) {
	for _, name := range primary {
		if !slices.Contains(sent, string(name)) {
			return nil
		}
		key = append(key, string(name))
	}
	return key
}

// record returns one change, in an event without id, source and time.
func (r *relation) record(ctx context.Context, op string, before, after *pglogrepl.TupleData) (*plugin.Record, error) {
	c := r.change(op, before, after)
	data, ok, err := r.text.decode(ctx, c.encode())
	if err != nil {
		return nil, err
	}
	orderKey, err := r.orderKey(ctx, c)
	if err != nil {
		return nil, err
	}
	record := &plugin.Record{Event: &plugin.Event{
		Type: "postgres." + op, Subject: r.subject,
		Extensions:      []*plugin.Extension{{Name: "partitionkey", Value: orderKey}, {Name: keyExtension, Value: r.keyColumns}},
		DataContentType: "application/json", DataKind: plugin.DataJSON, Data: data,
	}}
	if !ok {
		record.Poison, record.Event.DataKind = "the change has bytes that have no form in UTF-8", plugin.DataBinary
	}
	return record, nil
}

func (r *relation) change(op string, before, after *pglogrepl.TupleData) change {
	c := change{Op: op, Table: r.name, Before: row{}, After: row{}}
	for i, column := range r.columns {
		if before != nil && column.Flags&flagIdentity != 0 {
			c.Before[column.Name] = value(column.DataType, before.Columns[i])
		}
		switch old := c.Before[column.Name]; {
		case after == nil:
		case after.Columns[i].DataType != pglogrepl.TupleDataTypeToast:
			c.After[column.Name] = value(column.DataType, after.Columns[i])
		case old != nil:
			c.After[column.Name] = old
		default:
			c.Unchanged = append(c.Unchanged, column.Name)
		}
	}
	return c
}

// value keeps json and jsonb as strings, because JSON's null would otherwise look like SQL's.
func value(oid uint32, column *pglogrepl.TupleDataColumn) any {
	if column.DataType != pglogrepl.TupleDataTypeText {
		return nil
	}
	switch oid {
	case pgtype.BoolOID:
		return string(column.Data) == "t"
	case pgtype.Int2OID, pgtype.Int4OID, pgtype.Int8OID, pgtype.Float4OID, pgtype.Float8OID, pgtype.NumericOID:
		if json.Valid(column.Data) { // NaN and Infinity are not
			return json.Number(column.Data)
		}
	}
	return string(column.Data)
}

// orderKey is a hash, because a row's key can be longer than an attribute, or contain control characters.
func (r *relation) orderKey(ctx context.Context, c change) (string, error) {
	values := c.After
	if c.Op == opDelete {
		values = c.Before
	}
	var key []byte
	for _, name := range r.key {
		key = fmt.Appendln(key, values[name])
	}
	key, _, err := r.text.decode(ctx, key)
	hash := fnv.New64a()
	hash.Write(key)
	return fmt.Sprintf("%s/%016x", r.subject, hash.Sum64()), err
}
