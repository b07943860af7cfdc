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

	"penstock/plugin"
)

const (
	// A table's first chunk is small, because the size of its rows is unknown. Only a chunk's first row may pass the bytes.
	firstChunkRows = 16
	maxChunkRows   = 8000
	maxChunkBytes  = 4 << 20
	// maxAgainRows bounds the keys in one statement.
	maxAgainRows = 200

	stateLocked = "55P03"
)

var errBlocked = errors.New("try again later")

// chunk has rows of one table, as one transaction saw them.
type chunk struct {
	keys  []key            // in the order of the table; sending a row removes its key
	rows  map[string]tuple // by key; without the rows that the publication filters, or that the stream has sent since
	last  key              // the cursor after this chunk; nil at the table's end
	again int              // if not 0, the chunk has the rows of that many keys of Again, and leaves the cursor alone
	view  view
	place uint64 // every transaction in view commits before this LSN
	time  time.Time
}

// view is the server's snapshot, with transaction ids of 32 bits as in the stream.
type view struct {
	next    uint32
	running []uint32
}

func (v view) sees(xid uint32) bool { return int32(xid-v.next) < 0 && !slices.Contains(v.running, xid) }

// beginChunk starts a transaction in which values have the same bytes as in the stream.
func beginChunk() string {
	sql := `BEGIN ISOLATION LEVEL REPEATABLE READ, READ WRITE; SET LOCAL synchronous_commit = local;
		SET LOCAL idle_in_transaction_session_timeout = '30s'; SET LOCAL client_encoding = 'SQL_ASCII'; SET LOCAL jit = off;`
	for name, value := range replicationParameters {
		if name != "replication" {
			sql += fmt.Sprintf("SET LOCAL %s = '%s';", name, value)
		}
	}
	return sql
}

// readChunk sets s.chunk, unless it only moves on to another table or to the end.
func (s *snapshot) readChunk(ctx context.Context) error {
	t, err := s.publication.nextTable(ctx, s.Table)
	if errors.Is(err, pgx.ErrNoRows) {
		s.Finished, s.cursor = true, cursor{}
		plugin.SetGauge("snapshot_tables_left", 0)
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
		// The lock comes before the transaction's snapshot, which would see a table as empty that is rewritten after it.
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
		// The server sends all rows up to the limit, even those that do not fit. So the limit follows their size.
		s.limit = min(max(len(c.keys)*maxChunkBytes/size, 1), 4*s.limit, maxChunkRows)
	}
	if c.again > 0 && !complete {
		s.limit = len(c.keys)
		return nil
	}
	s.chunk, s.wasAgain = c, c.again > 0
	return c.locate(ctx, tx)
}

// scan keeps the rows that fit, and reports whether those were all. The last column is the publication's row filter.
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

// locate finds the chunk's place. The stream reaches only WAL that is flushed, and a transaction with an asynchronous
// commit is visible before that. So if some WAL is not flushed, locate writes an empty message, whose commit flushes it.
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

// selectAfter has one range of the index for each column of the key. A comparison of rows would need all their operators
// in one schema.
func (t *publishedTable) selectAfter(after key, limit int) (sql string, args [][]byte) {
	first := fmt.Sprint(" ORDER BY ", quoteAll(t.key), " LIMIT ", limit)
	if after == nil {
		return t.selectFrom(t.from) + first, nil
	}
	var ranges []string
	for i, o := range t.order {
		terms := append(t.equalTerms(0)[:i], t.term(i, o.greater, 0))
		ranges = append(ranges, "(SELECT * FROM "+t.from+" WHERE "+strings.Join(terms, " AND ")+first+")")
	}
	return t.selectFrom("("+strings.Join(ranges, " UNION ALL ")+") AS ranges") + first, after
}

func (t *publishedTable) selectKeys(keys []key) (sql string, args [][]byte) {
	var terms []string
	for _, k := range keys {
		terms = append(terms, strings.Join(t.equalTerms(len(args)), " AND "))
		args = append(args, k...)
	}
	return t.selectFrom(t.from) + " WHERE " + strings.Join(terms, " OR "), args
}

// selectFrom has the row filter as a column. As a condition, it could make one statement scan the whole table.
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

// term compares column i of the key with its parameter, which follows the used ones.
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
