package postgres

import (
	"context"
	"fmt"
	"slices"

	"github.com/jackc/pgx/v5"
	"github.com/jackc/pgx/v5/pgconn"
)

// A guard stands where rows may have left the source without an event. It lets later changes pass once their targets have been
// empty, and notes that in the table of marks. Each value serves one transaction.
type guard interface {
	// passed is valid once the transaction's first round trip has ended.
	passed() bool
	// pass returns a rejection if a target may have rows that the source has lost.
	pass(ctx context.Context, conn *pgconn.PgConn) error
}

// guards has the guards of one transaction's changes.
type guards struct {
	gaps   map[string]guard
	tables map[sourceTable]guard
}

// queueGuards adds the queries that the changes' guards need to the transaction's first round trip.
func (a applier) queueGuards(opening *pgx.Batch, changes map[uint64]change) guards {
	g := guards{gaps: map[string]guard{}, tables: map[sourceTable]guard{}}
	for _, c := range changes {
		if c.gap != "" && g.gaps[c.gap] == nil {
			g.gaps[c.gap] = newGapGuard(opening, a.marks, c.gap, slices.Compact(a.names()))
		}

		table := c.sourceTable()
		if target, ok := a.targets[c.Table]; ok && table.oid != "" && g.tables[table] == nil {
			g.tables[table] = newRecreationGuard(opening, a.marks, table, target)
		}
	}
	return g
}

// before returns the guards that a change has yet to pass.
func (g guards) before(c change) []guard {
	all := []guard{g.gaps[c.gap], g.tables[c.sourceTable()]}
	return slices.DeleteFunc(all, func(g guard) bool { return g == nil || g.passed() })
}

// insertMark returns a statement whose parameters are the emitter, the job and the sequence number.
func insertMark(m *marks) string {
	return `INSERT INTO ` + m.table + ` VALUES ($1::uuid, convert_to($2, 'UTF8'), $3::bigint) ON CONFLICT DO NOTHING`
}

// selectRowIfUnmarked returns a statement that inserts a mark as insertMark does, and selects a row of the target if that mark
// is new. If a parallel attempt has just inserted the mark, the rows are that attempt's. The fourth parameter is the target.
//
// It looks at partitions, but not at the tables that inherit from the target.
func selectRowIfUnmarked(m *marks, target string) string {
	return `WITH new AS (` + insertMark(m) + ` RETURNING seq)
		SELECT FROM (SELECT FROM ` + target + ` WHERE tableoid = $4::regclass OR EXISTS (SELECT FROM pg_partition_tree($4::regclass))) AS found
		WHERE EXISTS (TABLE new) LIMIT 1`
}

// vouch returns the statement with which an operator inserts a mark. No value may need escaping.
func vouch(m *marks, emitter, job, seq string) string {
	return fmt.Sprintf("INSERT INTO %s VALUES ('%s', '%s', %s)", m.table, emitter, job, seq)
}

func textArgs(values ...string) (args [][]byte) {
	for _, v := range values {
		args = append(args, []byte(v))
	}
	return args
}
