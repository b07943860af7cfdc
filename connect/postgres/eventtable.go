package postgres

import (
	"bytes"
	"context"
	"fmt"
	"strconv"

	"github.com/jackc/pgx/v5"
	"github.com/jackc/pgx/v5/pgconn"
	"github.com/jackc/pgx/v5/pgxpool"

	"penstock/connect/internal/columns"
	"penstock/plugin"
	"penstock/plugin/wire"
)

const (
	eventColumns     = "ce_seq bigint NOT NULL, ce_id text NOT NULL, ce_source text NOT NULL, ce_type text NOT NULL, ce_event jsonb NOT NULL"
	eventColumnNames = "ce_seq, ce_id, ce_source, ce_type, ce_event"
)

// eventTable writes one row for each event.
type eventTable struct {
	pool     *pgxpool.Pool
	name     tableName
	sql      string // the quoted name, with its schema
	versions columns.Versions
}

func (t *eventTable) start(*pgx.Batch, []*plugin.Delivery) writeFunc { return t.write }

// write inserts the deliveries with COPY. It uses the text format, so that the server converts each value to the type of
// its column.
func (t *eventTable) write(ctx context.Context, conn *pgconn.PgConn, deliveries []*plugin.Delivery) error {
	layout := t.versions.Layout(deliveries)
	buffer := wire.Buffers.Get(columns.TypicalBytes(deliveries))
	rows, err := encodeRows((*buffer)[:0], layout, deliveries)
	if err != nil {
		return rejection{err, plugin.ClassPoison}
	}

	names := eventColumnNames
	for _, name := range layout.Names {
		names += ", " + quote(columnFor(name))
	}

	tag, err := conn.CopyFrom(ctx, bytes.NewReader(rows), "COPY "+t.sql+" ("+names+") FROM STDIN")
	if hasState(err, stateBadData) {
		return rejection{err, plugin.ClassPoison}
	}
	if err != nil {
		return fmt.Errorf("copy into %s: %w", t.name, err)
	}

	// Reuse the buffer only on success, because pgx may still be reading it after an error.
	wire.Buffers.Put(buffer)
	if tag.RowsAffected() != int64(len(deliveries)) {
		return rejection{fmt.Errorf("copy into %s: %w", t.name, errNoEffect), plugin.ClassPermanent}
	}
	return nil
}

func encodeRows(rows []byte, layout *columns.Layout, deliveries []*plugin.Delivery) ([]byte, error) {
	var event []byte
	for _, d := range deliveries {
		values, err := layout.Values(d.Event)
		if err != nil {
			return nil, err
		}
		if event, err = d.Event.AppendJSON(event[:0]); err != nil {
			return nil, err
		}

		rows = strconv.AppendUint(rows, d.Seq, 10)
		for _, field := range [][]byte{[]byte(d.Event.Id), []byte(d.Event.Source), []byte(d.Event.Type), event} {
			rows = appendField(rows, field)
		}
		for _, v := range values {
			if v == nil {
				rows = append(rows, "\t\\N"...)
			} else {
				rows = appendField(rows, fmt.Append(nil, v))
			}
		}
		rows = append(rows, '\n')
	}
	return rows, nil
}

// copyEscapes has the letter that follows the backslash, for each byte that COPY's text format must escape.
var copyEscapes = [256]byte{'\\': '\\', '\t': 't', '\n': 'n', '\r': 'r'}

func appendField(dst, field []byte) []byte {
	dst = append(dst, '\t')

	// Most fields need no escape, and four vectorized searches find that out sooner than the loop.
	has := func(c byte) bool { return bytes.IndexByte(field, c) >= 0 }
	if !has('\\') && !has('\t') && !has('\n') && !has('\r') {
		return append(dst, field...)
	}

	from := 0
	for i, c := range field {
		if letter := copyEscapes[c]; letter != 0 {
			dst = append(append(dst, field[from:i]...), '\\', letter)
			from = i + 1
		}
	}
	return append(dst, field[from:]...)
}
