package postgres

import (
	"context"
	"encoding/json"
	"fmt"
	"hash/fnv"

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

	subject    string // an attribute of each event
	oid        string // likewise
	keyColumns string // key as an attribute

	// The remaining fields are for REPLICA IDENTITY FULL, where the stream does not identify a key.
	full bool

	// keyFrom is the LSN since which key is known to have been unique. Earlier events still use key for ordering.
	keyFrom pglogrepl.LSN
	// partitionKeys has the identity of each partition that sends less than its whole old row, by OID.
	partitionKeys map[uint32][]string
}

// From "Logical Replication Message Formats" in PostgreSQL's manual.
const (
	identityFull = 'f'
	flagIdentity = 1
)

// plainTypes become JSON values instead of strings.
var plainTypes = map[string]uint32{
	"bool":    pgtype.BoolOID,
	"int2":    pgtype.Int2OID,
	"int4":    pgtype.Int4OID,
	"int8":    pgtype.Int8OID,
	"float4":  pgtype.Float4OID,
	"float8":  pgtype.Float8OID,
	"numeric": pgtype.NumericOID,
}

// newRelation returns the relation that m describes. Domains in m must already be resolved to their base types, as they are
// in a query's result. text decodes the names in m and the values of the rows.
func newRelation(ctx context.Context, text *charset, m *pglogrepl.RelationMessage) (r *relation, err error) {
	r = &relation{
		name:    m.Namespace + "." + m.RelationName,
		oid:     fmt.Sprint(m.RelationID),
		columns: m.Columns,
		text:    text,
		full:    m.ReplicaIdentity == identityFull,
	}
	if r.subject, err = text.name(ctx, r.name); err != nil {
		return nil, err
	}

	var identity []string
	for _, column := range m.Columns {
		// With FULL every column is flagged, but the key of a row must survive an update.
		if column.Flags&flagIdentity != 0 && !r.full {
			identity = append(identity, column.Name)
		}
	}
	return r, r.setKey(ctx, identity)
}

// record converts a change that commits at the given LSN to a record. The caller must set the event's ID, source and time.
func (r *relation) record(ctx context.Context, op string, commit pglogrepl.LSN, before, after *pglogrepl.TupleData) (*plugin.Record, error) {
	c := r.change(op, before, after)
	data, ok, err := r.text.decode(ctx, c.encode())
	if err != nil {
		return nil, err
	}

	orderKey, err := r.orderKey(ctx, c)
	if err != nil {
		return nil, err
	}
	keyColumns, err := r.keyColumnsOf(ctx, c, commit)
	if err != nil {
		return nil, err
	}

	record := &plugin.Record{Event: &plugin.Event{
		Type:    "postgres." + op,
		Subject: r.subject,
		Extensions: []*plugin.Extension{
			{Name: "partitionkey", Value: orderKey},
			{Name: keyExtension, Value: keyColumns},
			{Name: oidExtension, Value: r.oid},
		},
		DataContentType: "application/json",
		DataKind:        plugin.DataJSON,
		Data:            data,
	}}
	if !ok {
		record.Poison = "the change has bytes that have no form in UTF-8"
		record.Event.DataKind = plugin.DataBinary
	}
	return record, nil
}

// change builds a change from a row's old and new tuples. An unchanged TOAST column takes its old value if that is known,
// and is listed in Unchanged otherwise.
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

// value converts a column to its representation in a row. It keeps json and jsonb as strings, because JSON's null would
// otherwise look like SQL's NULL.
func value(oid uint32, column *pglogrepl.TupleDataColumn) any {
	if column.DataType != pglogrepl.TupleDataTypeText {
		return nil
	}

	switch oid {
	case pgtype.BoolOID:
		return string(column.Data) == "t"
	case pgtype.Int2OID, pgtype.Int4OID, pgtype.Int8OID, pgtype.Float4OID, pgtype.Float8OID, pgtype.NumericOID:
		// NaN and Infinity are not valid JSON numbers, so they remain strings.
		if json.Valid(column.Data) {
			return json.Number(column.Data)
		}
	}
	return string(column.Data)
}

// orderKey returns the order key of a change. It hashes the row's key, which could be too long for an attribute or contain
// control characters.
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
