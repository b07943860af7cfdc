package postgres

import (
	"context"
	"encoding/json"
	"fmt"
	"hash/fnv"

	"github.com/jackc/pglogrepl"
	"github.com/jackc/pgx/v5/pgtype"
)

const (
	opInsert   = "insert"
	opUpdate   = "update"
	opDelete   = "delete"
	opTruncate = "truncate"
)

// change is the data of a change event. The source writes it, and the sink applies it.
type change struct {
	Op    string `json:"op"`
	Table string `json:"table"`
	// Before is the old replica identity. The server leaves it out of most updates that keep it.
	Before row `json:"before,omitempty"`
	After  row `json:"after,omitempty"`
	// Unchanged names the columns that After lacks, because the server does not log an unchanged TOAST value.
	Unchanged []string `json:"unchanged,omitempty"`
}

// row has values by column: nil, a bool, a json.Number, or PostgreSQL's text form as a string.
type row map[string]any

// relation is a published table.
type relation struct {
	name    string
	columns []*pglogrepl.RelationMessageColumn
	key     []string
}

// From "Logical Replication Message Formats" in PostgreSQL's manual.
const (
	identityFull = 'f'
	flagIdentity = 1
)

func newRelation(ctx context.Context, catalog querier, m *pglogrepl.RelationMessage) (r *relation, err error) {
	r = &relation{name: m.Namespace + "." + m.RelationName, columns: m.Columns}
	if m.ReplicaIdentity == identityFull {
		// Every column is flagged, but the order key of a row must survive an update.
		r.key, err = primaryKey(ctx, catalog, fmt.Sprint(m.RelationID))
		return r, err
	}
	for _, column := range m.Columns {
		if column.Flags&flagIdentity != 0 {
			r.key = append(r.key, column.Name)
		}
	}
	return r, nil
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
func (r *relation) orderKey(c change) string {
	values := c.After
	if c.Op == opDelete {
		values = c.Before
	}
	hash := fnv.New64a()
	for _, name := range r.key {
		fmt.Fprintln(hash, values[name])
	}
	return fmt.Sprintf("%s/%016x", r.name, hash.Sum64())
}
