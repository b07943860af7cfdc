package postgres

import (
	"context"
	"errors"
	"fmt"

	"github.com/jackc/pglogrepl"
	"github.com/jackc/pgx/v5"

	"penstock/plugin"
)

const (
	// snapshotTables joins each table c of the publication $1 with its entry p and the index i of its key, if it has one.
	// The entry is JSON, because old servers lack some of its columns.
	snapshotTables = ` FROM (SELECT schemaname, tablename, to_jsonb(t) AS p FROM pg_publication_tables t WHERE pubname = $1) AS t
		JOIN pg_namespace n ON nspname = schemaname JOIN pg_class c ON relnamespace = n.oid AND relname = tablename
		LEFT JOIN pg_index i ON indrelid = c.oid AND indimmediate AND indisvalid
			AND CASE relreplident WHEN 'i' THEN indisreplident ELSE indisprimary END `
	// isStreamed is true if the stream has the column a. Before version 18 it has no generated column.
	isStreamed = `(coalesce(p->'attnames' ? attname, true) AND (attgenerated = '' OR current_setting('server_version_num')::int >= 180000))`
	isKey      = `attnum = ANY (indkey[0:indnkeyatts - 1])`
	// fromClause leaves out the children of a table, because the publication lists them itself. Partitions are different.
	fromClause = `format(CASE relkind WHEN 'p' THEN '%I.%I' ELSE 'ONLY %I.%I' END, nspname, relname)`

	// unfitForSnapshot lists the problems that prevent a snapshot of the table with OID $2, or of any table if $2 is 0.
	unfitForSnapshot = `SELECT problem` + snapshotTables + `, (VALUES ('r')) AS command (cmd), LATERAL (VALUES
		(indexrelid IS NULL, format('the snapshot needs a key to read %s in chunks: add a primary key that is not deferrable, '
			'or leave the table to a source without snapshot', c.oid::regclass)),
		(EXISTS (SELECT FROM pg_attribute WHERE attrelid = c.oid AND ` + isKey + ` AND NOT ` + isStreamed + `),
			format('the snapshot needs the key of %s: publish all its columns', c.oid::regclass)),
		(relreplident = 'n', format('the changes of %1$s have no key, so a row could be copied twice: '
			'run ALTER TABLE %1$s REPLICA IDENTITY DEFAULT', c.oid::regclass)),
		(true, (SELECT min(` + typeGrant + `) FROM pg_attribute a WHERE attrelid = c.oid AND ` + isKey + `)),
		(NOT has_schema_privilege(n.oid, 'USAGE'), format('run GRANT USAGE ON SCHEMA %I TO %I', nspname, current_user)),
		(NOT has_table_privilege(c.oid, 'SELECT'), format('run GRANT SELECT ON %s TO %I', c.oid::regclass, current_user)),
		(` + hidesRows + `, ` + hiddenRows + `)) AS problems (found, problem)
		WHERE found AND problem IS NOT NULL AND $2::bigint IN (0, c.oid::bigint)`
)

var errNoTableLeft = errors.New("the publication has no further table")

// publishedTable is a table as its publication shows it. nextTable sets the first two fields, and describe the others.
type publishedTable struct {
	oid  uint32
	from string // its name in a FROM clause

	relation *relation
	filter   string
	index    uint32
	key      []string   // in the order of the index
	order    []ordering // of each column of the key
}

// ordering has a column's type without domains, and the operators of that type.
type ordering struct{ base, equal, greater string }

// nextTable returns the published table with the lowest OID that is at least first, or errNoTableLeft. It also updates the
// snapshot's gauges.
//
// It returns errBlocked while the name does not belong to the publication with the OID self. A missing publication has no
// tables either, so the same statement must check that.
func (p publication) nextTable(ctx context.Context, self, first uint32) (*publishedTable, error) {
	const sql = `SELECT coalesce(next.oid, 0), coalesce(name, ''), coalesce(tables_left, 0), coalesce(estimate, 0)
		FROM pg_publication LEFT JOIN (
			SELECT * FROM (SELECT c.oid, ` + fromClause + ` AS name, count(*) OVER (ORDER BY c.oid DESC) AS tables_left,
				sum(greatest(reltuples::float8, 0)) OVER () AS estimate ` + snapshotTables + `) AS tables
			WHERE oid::bigint >= $3::bigint ORDER BY oid LIMIT 1
		) AS next ON true
		WHERE pubname = $1 AND pg_publication.oid::bigint = $2::bigint`

	var t publishedTable
	var left, estimate float64
	err := p.pool.QueryRow(ctx, sql, p.name, int64(self), int64(first)).Scan(&t.oid, &t.from, &left, &estimate)
	if errors.Is(err, pgx.ErrNoRows) {
		return nil, errBlocked
	}
	if err != nil {
		return nil, fmt.Errorf("list the tables: %w", err)
	}

	plugin.SetGauge("snapshot_tables_left", left)
	if left == 0 {
		return nil, errNoTableLeft
	}
	plugin.SetGauge("snapshot_rows_estimated", estimate)
	return &t, nil
}

// describe reads the table's columns and key. It builds the same relation message that the stream would send, so that the
// snapshot and the stream encode rows identically. The caller must hold a lock on the table, and tx, publication and t.from
// must use the database's encoding.
func (t *publishedTable) describe(ctx context.Context, tx pgx.Tx, publication string, text *charset) error {
	if err := rejectIfAny(ctx, tx, unfitForSnapshot, publication, int64(t.oid)); err != nil {
		return err
	}

	// A key is compared in its base type, because an old row can violate a constraint that was added later.
	rows, _ := tx.Query(ctx, `SELECT nspname::text, relname::text, ascii(relreplident::text), coalesce(p->>'rowfilter', 'true'),
		indexrelid, indnkeyatts, attname::text, coalesce(array_position(indkey[0:indnkeyatts - 1], attnum), 0),
		format_type(base, -1), `+operator("base", "=")+`, `+operator("base", ">")+
		snapshotTables+`JOIN pg_attribute a ON attrelid = c.oid AND attnum > 0 AND NOT attisdropped AND `+isStreamed+`,
		LATERAL (SELECT `+baseType+` AS base OFFSET 0) AS b
		WHERE c.oid::bigint = $2::bigint AND `+fromClause+` = $3::text ORDER BY attnum`, publication, int64(t.oid), t.from)

	m := &pglogrepl.RelationMessage{RelationID: t.oid}
	var width, place int
	var name string
	var o ordering
	var inTableOrder []string
	fields := []any{&m.Namespace, &m.RelationName, &m.ReplicaIdentity, &t.filter, &t.index, &width, &name, &place, &o.base, &o.equal, &o.greater}
	_, err := pgx.ForEachRow(rows, fields, func() error {
		if t.key == nil {
			t.key, t.order = make([]string, width), make([]ordering, width)
		}
		if place > 0 {
			t.key[place-1], t.order[place-1] = name, o
			inTableOrder = append(inTableOrder, name)
		}

		column := &pglogrepl.RelationMessageColumn{Name: name}
		if m.ReplicaIdentity == identityFull || place > 0 {
			column.Flags = flagIdentity
		}
		m.Columns = append(m.Columns, column)
		return nil
	})
	if err != nil {
		return fmt.Errorf("describe %q: %w", t.from, err)
	}
	if m.Columns == nil {
		// The table was renamed or left the publication before it was locked.
		return errBlocked
	}

	if t.relation, err = newRelation(ctx, text, m); err != nil {
		return err
	}
	return t.relation.setKey(ctx, inTableOrder)
}
