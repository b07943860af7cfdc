package postgres

import (
	"context"
	"crypto/sha256"
	"fmt"

	"github.com/jackc/pgx/v5"
	"github.com/jackc/pgx/v5/pgconn"

	"penstock/plugin"
)

// If a table in a published schema is dropped and created again, the stream has all changes of the new table, but no deletes
// for the old one. That is no gap for the source, because jobs and tools such as pg_repack recreate their scratch tables all
// the time. A copy would keep the old rows, so the apply sink has a mark for each table that it has seen under a name:
//
//	emitter  its own
//	job      "table HASH", with a hash of the source, the last skipped gap and the name
//	seq      the table's OID

// sourceTable identifies the table that a change comes from. A skipped gap starts afresh, because another server has other OIDs.
type sourceTable struct{ source, gap, name, oid string }

func (c change) sourceTable() sourceTable { return sourceTable{c.source, c.gap, c.Table, c.oid} }

// recreationGuard keeps the changes of a table out of a target that has rows of an earlier table with the same name.
type recreationGuard struct {
	marks  *marks
	job    string
	table  sourceTable
	target string // quoted, with its schema
	done   bool
}

// newRecreationGuard queues the query that finds out whether the copy knows the table already.
func newRecreationGuard(opening *pgx.Batch, m *marks, table sourceTable, target string) *recreationGuard {
	hash := sha256.Sum256(fmt.Appendf(nil, "%q %q %q", table.source, table.gap, table.name))
	g := &recreationGuard{marks: m, job: fmt.Sprintf("table %x", hash[:16]), table: table, target: target}

	opening.Queue(`SELECT EXISTS (SELECT FROM `+m.table+` WHERE emitter = $1::uuid AND job = $2::bytea AND seq = $3::text::bigint)`,
		m.emitter, []byte(g.job), table.oid).QueryRow(func(row pgx.Row) error { return row.Scan(&g.done) })
	return g
}

func (g *recreationGuard) passed() bool { return g.done }

// pass marks the table. It returns a rejection if the name has had another table, and the target has rows.
func (g *recreationGuard) pass(ctx context.Context, conn *pgconn.PgConn) error {
	sql, args := insertMark(g.marks), textArgs(g.marks.emitter, g.job, g.table.oid)

	// An emitter that has no mark for the name goes by those of the others, because a restored cluster or a renamed emitter
	// continues the same copy.
	earlier := conn.ExecParams(ctx, `SELECT FROM `+g.marks.table+` JOIN `+g.marks.owners+` USING (emitter) WHERE job = convert_to($2, 'UTF8')
		HAVING bool_or(emitter = $1::uuid) OR bool_and(seq <> $3::bigint)`, args, nil, nil, nil).Read()
	if earlier.Err != nil {
		return fmt.Errorf("look for an earlier table %s: %w", g.table.name, earlier.Err)
	}

	if len(earlier.Rows) > 0 {
		sql, args = selectRowIfUnmarked(g.marks, g.target), append(args, []byte(g.target))
	}

	leftovers := conn.ExecParams(ctx, sql, args, nil, nil, nil).Read()
	if leftovers.Err != nil {
		return fmt.Errorf("mark table %s: %w", g.table.name, leftovers.Err)
	}
	if len(leftovers.Rows) > 0 {
		return rejection{fmt.Errorf("the source's table %s was replaced by a new one, so %s may have rows that are gone: empty it; "+
			"or, to keep them, run %s; then replay this change",
			g.table.name, g.target, vouch(g.marks, g.marks.emitter, g.job, g.table.oid)), plugin.ClassPermanent}
	}

	g.done = true
	return nil
}
