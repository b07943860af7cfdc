package postgres

import (
	"bytes"
	"fmt"
	"slices"

	"github.com/jackc/pglogrepl"
)

// key has the text form of each column of a row's key.
type key [][]byte

func (k key) equal(other key) bool { return slices.EqualFunc(k, other, bytes.Equal) }

func (k key) String() string { return fmt.Sprintf("%q", [][]byte(k)) }

// clone returns a deep copy, which does not keep the key's message in memory.
func (k key) clone() (copied key) {
	for _, value := range k {
		copied = append(copied, append([]byte{}, value...))
	}
	return copied
}

// size estimates the size of the key in a checkpoint, including JSON punctuation.
func (k key) size() (n int) {
	for _, value := range k {
		n += len(value) + 6
	}
	return n
}

// tuple is a row as pgoutput sends it. Its data is nil if the change has no such row.
type tuple struct {
	table *relation
	data  *pglogrepl.TupleData
}

// column returns the value of the named column, or nil if the tuple does not have it.
func (t tuple) column(name string) *pglogrepl.TupleDataColumn {
	for i, c := range t.table.columns {
		if c.Name == name && t.data != nil && t.data.Columns[i].DataType != pglogrepl.TupleDataTypeToast {
			return t.data.Columns[i]
		}
	}
	return nil
}

// key returns the values of the named columns. A value that t lacks is taken from other, the second row of the same change.
// It returns nil if a value is NULL or missing from both.
func (t tuple) key(names []string, other tuple) (k key) {
	for _, name := range names {
		c := t.column(name)
		if c == nil {
			c = other.column(name)
		}
		if c == nil || c.DataType != pglogrepl.TupleDataTypeText {
			return nil
		}
		k = append(k, c.Data)
	}
	return k
}

// partial reports whether the tuple lacks a TOAST value.
func (t tuple) partial() bool {
	return t.data != nil && slices.ContainsFunc(t.data.Columns, func(c *pglogrepl.TupleDataColumn) bool {
		return c.DataType == pglogrepl.TupleDataTypeToast
	})
}

// completedBy returns a copy of t with the TOAST values of the row's previous version.
func (t tuple) completedBy(old tuple) tuple {
	data := &pglogrepl.TupleData{ColumnNum: t.data.ColumnNum}
	for i, c := range t.data.Columns {
		if kept := old.column(t.table.columns[i].Name); c.DataType == pglogrepl.TupleDataTypeToast && kept != nil {
			c = kept
		}
		data.Columns = append(data.Columns, &pglogrepl.TupleDataColumn{DataType: c.DataType, Data: bytes.Clone(c.Data)})
	}
	return tuple{t.table, data}
}
