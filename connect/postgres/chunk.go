package postgres

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/jackc/pglogrepl"
	"github.com/jackc/pgx/v5"
)

const (
	// The first chunk of a table is small, because the size of its rows is not known yet. A chunk exceeds maxChunkBytes
	// only if its first row does.
	firstChunkRows = 16
	maxChunkRows   = 8000
	maxChunkBytes  = 4 << 20

	// maxAgainRows limits the number of rows that one statement rereads by key.
	maxAgainRows = 200

	stateLocked = "55P03"
)

var errBlocked = errors.New("try again later")

// chunk is a set of rows from one table, as a single transaction saw them.
type chunk struct {
	// keys is in table order. A key is removed when its row is sent.
	keys []key
	// rows is indexed by key. It omits rows that the publication filters out, or that the stream has sent since.
	rows map[string]tuple

	// last is the cursor after this chunk, or nil at the end of the table.
	last key
	// If again is not 0, the chunk rereads that many keys of cursor.Again and does not move the cursor.
	again int

	view  view
	place uint64 // every transaction in view commits before this LSN
	time  time.Time
}

// view is a transaction snapshot of the server. Its transaction IDs have 32 bits, like those in the stream.
type view struct {
	next    uint32
	running []uint32
}

// sees reports whether the transaction had ended when the view was taken. The comparison allows for wraparound.
func (v view) sees(xid uint32) bool { return int32(xid-v.next) < 0 && !slices.Contains(v.running, xid) }

// beginChunk returns the SQL that starts a transaction in which values are formatted exactly as in the stream.
func beginChunk() string {
	sql := `BEGIN ISOLATION LEVEL REPEATABLE READ, READ WRITE; SET LOCAL synchronous_commit = local;
		SET LOCAL idle_in_transaction_session_timeout = '30s'; SET LOCAL client_encoding = 'SQL_ASCII'; SET LOCAL jit = off;`
	for name, value := range textFormat {
		sql += fmt.Sprintf("SET LOCAL %s = '%s';", name, value)
	}
	return sql
}

// readChunk reads the next chunk into s.chunk. It may leave s.chunk nil, for example when no tables are left and the
// snapshot is finished.
func (s *snapshot) readChunk(ctx context.Context) error {
	t, err := s.publication.nextTable(ctx, s.stream.at.Members.publication(), s.Table)
	if errors.Is(err, errNoTableLeft) {
		s.Finished = true
		s.cursor = cursor{}
		return nil
	}
	if err != nil {
		return err
	}

	if t.oid != s.Table {
		s.begin(t.oid)
	}

	name, nameErr := s.stream.text.encode(ctx, s.publication.name)
	from, fromErr := s.stream.text.encode(ctx, t.from)
	if err := errors.Join(nameErr, fromErr); err != nil {
		return err
	}
	t.from = from

	return pgx.BeginTxFunc(ctx, s.publication.pool, pgx.TxOptions{BeginQuery: beginChunk()}, func(tx pgx.Tx) error {
		// Lock the table before the transaction takes its snapshot, because a table that is rewritten after the snapshot
		// would appear empty.
		if _, err := tx.Exec(ctx, `LOCK `+t.from+` IN ACCESS SHARE MODE NOWAIT`); hasState(err, stateNoSuchTable) {
			return errBlocked
		} else if err != nil {
			return fmt.Errorf("lock %q, which needs the privilege SELECT: %w", t.from, err)
		}

		if err := t.describe(ctx, tx, name, s.stream.text); err != nil {
			return err
		}

		if t.index != s.Index || !slices.Equal(t.key, s.Key) {
			s.begin(t.oid)
			s.Index, s.Key = t.index, t.key
		}
		return s.readRows(ctx, tx, t)
	})
}

func (s *snapshot) readRows(ctx context.Context, tx pgx.Tx, t *publishedTable) error {
	c := &chunk{rows: map[string]tuple{}}
	if s.AtEnd || !s.wasAgain {
		c.again = min(len(s.Again), s.limit, maxAgainRows)
	}

	sql, args := t.selectAfter(s.After, s.limit)
	if c.again > 0 {
		sql, args = t.selectKeys(s.Again[:c.again])
	}
	size, complete, err := c.scan(ctx, tx, t, sql, args)
	if err != nil {
		return fmt.Errorf("read %s: %w", t.relation.subject, err)
	}

	if len(c.keys) > 0 && (!complete || len(c.keys) == s.limit) {
		c.last = c.keys[len(c.keys)-1]

		// The server sends every row up to the limit, even those that don't fit, so adapt the limit to the row size.
		s.limit = min(max(len(c.keys)*maxChunkBytes/size, 1), 4*s.limit, maxChunkRows)
	}

	if c.again > 0 && !complete {
		s.limit = len(c.keys)
		return nil
	}

	s.chunk = c
	s.wasAgain = c.again > 0
	return c.locate(ctx, tx)
}

// scan runs the query and adds as many rows to the chunk as fit. complete is true if all of them did. The last column of
// each row is the result of the publication's row filter.
func (c *chunk) scan(ctx context.Context, tx pgx.Tx, t *publishedTable, sql string, args [][]byte) (size int, complete bool, err error) {
	const overhead = 64 // of a value in memory
	result := tx.Conn().PgConn().ExecParams(ctx, sql, args, nil, nil, nil)
	for i, field := range result.FieldDescriptions() {
		if i < len(t.relation.columns) {
			t.relation.columns[i].DataType = field.DataTypeOID // the base type of a domain
		}
	}

	for complete = true; complete && result.NextRow(); {
		values, grown := result.Values(), size
		for _, value := range values {
			grown += len(value) + overhead
		}
		if complete = size == 0 || grown <= maxChunkBytes; !complete {
			break
		}

		row := tuple{t.relation, asTuple(values[:len(values)-1])}
		k := row.key(t.key, row)
		c.keys = append(c.keys, k)
		size = grown
		if string(values[len(values)-1]) == "t" {
			c.rows[k.String()] = row
		}
	}

	_, err = result.Close()
	return size, complete, err
}

func asTuple(values [][]byte) *pglogrepl.TupleData {
	data := &pglogrepl.TupleData{ColumnNum: uint16(len(values))}
	for _, value := range values {
		column := &pglogrepl.TupleDataColumn{DataType: pglogrepl.TupleDataTypeText, Data: bytes.Clone(value)}
		if value == nil {
			column.DataType = pglogrepl.TupleDataTypeNull
		}
		data.Columns = append(data.Columns, column)
	}
	return data
}

// locate records the chunk's view and its place in the WAL. The stream only sees flushed WAL, but an asynchronous commit is
// visible before it is flushed. If any WAL is unflushed, locate therefore writes an empty message, whose commit forces a
// flush.
func (c *chunk) locate(ctx context.Context, tx pgx.Tx) error {
	var place pglogrepl.LSN
	err := tx.QueryRow(ctx, `SELECT (CASE WHEN pg_current_wal_flush_lsn() >= written THEN written
			ELSE pg_logical_emit_message(true, 'penstock', '') END)::text,
		pg_snapshot_xmax(s)::text::bigint & 4294967295, ARRAY(SELECT pg_snapshot_xip(s)::text::bigint & 4294967295), now()
		FROM pg_current_snapshot() AS s, pg_current_wal_insert_lsn() AS written`).Scan(&place, &c.view.next, &c.view.running, &c.time)
	if err != nil {
		return fmt.Errorf("read the server's position: %w", err)
	}

	c.place = uint64(place)
	return nil
}

// selectAfter returns the query for the rows that follow a key. It scans one index range per key column, because a row
// comparison would require all the columns' operators to be in the same schema.
func (t *publishedTable) selectAfter(after key, limit int) (sql string, args [][]byte) {
	orderAndLimit := fmt.Sprint(" ORDER BY ", quoteAll(t.key), " LIMIT ", limit)
	if after == nil {
		return t.selectFrom(t.from) + orderAndLimit, nil
	}

	var ranges []string
	for i, o := range t.order {
		terms := append(t.equalTerms(0)[:i], t.term(i, o.greater, 0))
		ranges = append(ranges, "(SELECT * FROM "+t.from+" WHERE "+strings.Join(terms, " AND ")+orderAndLimit+")")
	}
	return t.selectFrom("("+strings.Join(ranges, " UNION ALL ")+") AS ranges") + orderAndLimit, after
}

func (t *publishedTable) selectKeys(keys []key) (sql string, args [][]byte) {
	var terms []string
	for _, k := range keys {
		terms = append(terms, strings.Join(t.equalTerms(len(args)), " AND "))
		args = append(args, k...)
	}
	return t.selectFrom(t.from) + " WHERE " + strings.Join(terms, " OR "), args
}

// selectFrom returns a query for the published columns, plus one for the row filter. In a WHERE clause, the filter could
// make a single statement scan the whole table.
func (t *publishedTable) selectFrom(from string) string {
	names := t.relation.namesWhere(func(string) bool { return true })
	return "SELECT " + quoteAll(names) + ", (" + t.filter + ") IS TRUE FROM " + from
}

func (t *publishedTable) equalTerms(used int) (terms []string) {
	for i, o := range t.order {
		terms = append(terms, t.term(i, o.equal, used))
	}
	return terms
}

// term compares key column i with a parameter. used is the number of parameters that precede those of this key.
func (t *publishedTable) term(i int, operator string, used int) string {
	return fmt.Sprintf("%s::%s %s $%d::%[2]s", quote(t.key[i]), t.order[i].base, operator, used+i+1)
}

func quoteAll(names []string) string {
	quoted := make([]string, len(names))
	for i, name := range names {
		quoted[i] = quote(name)
	}
	return strings.Join(quoted, ", ")
}
