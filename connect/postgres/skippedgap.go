package postgres

import (
	"context"
	"fmt"
	"strings"

	"github.com/jackc/pgx/v5"
	"github.com/jackc/pgx/v5/pgconn"

	"penstock/plugin"
)

// No event makes up for the deletes in a gap, so a copy is exact afterwards only if it starts again from nothing. Each change
// after a skip therefore has gapExtension, and the apply sink takes none before it has seen all its targets empty. It notes
// that with a mark for each target:
//
//	emitter  the nil UUID, because a restored cluster or a renamed emitter continues the same copy
//	job      "gap TIME TARGET", or "gap TIME" if an operator vouches for all targets
//	seq      0

const nobody = `'00000000-0000-0000-0000-000000000000'`

// gapGuard keeps the changes after a skipped gap out of targets that have rows from before it.
type gapGuard struct {
	marksTable string   // quoted, with its schema
	targets    []string // likewise
}

// unmarked queues the query for the targets that have not been empty since the gap. It fills the list when the batch runs.
func (g gapGuard) unmarked(opening *pgx.Batch, gap string) *[]string {
	names := new([]string)
	opening.Queue(`SELECT name FROM unnest($2::text[]) AS name WHERE NOT EXISTS (SELECT FROM `+g.marksTable+` WHERE emitter = `+nobody+`
		AND job IN (convert_to('gap ' || $1, 'UTF8'), convert_to('gap ' || $1 || ' ' || name, 'UTF8')))`, gap, g.targets).
		Query(func(rows pgx.Rows) (err error) {
			*names, err = pgx.CollectRows(rows, pgx.RowTo[string])
			return err
		})
	return names
}

// pass marks the targets for the gap. It returns a rejection if any of them has rows.
func (g gapGuard) pass(ctx context.Context, conn *pgconn.PgConn, gap string, targets []string) error {
	var batch pgconn.Batch
	for _, name := range targets {
		// The condition covers partitions, but not the tables that inherit from the target.
		batch.ExecParams(`WITH mark AS (INSERT INTO `+g.marksTable+` VALUES (`+nobody+`, convert_to($1, 'UTF8'), 0) ON CONFLICT DO NOTHING)
			SELECT FROM `+name+` WHERE tableoid = $2::regclass OR EXISTS (SELECT FROM pg_partition_tree($2::regclass)) LIMIT 1`,
			[][]byte{[]byte("gap " + gap + " " + name), []byte(name)}, nil, nil, nil)
	}

	results, err := conn.ExecBatch(ctx, &batch).ReadAll()
	if err != nil {
		return fmt.Errorf("look for rows from before the gap: %w", err)
	}

	var filled []string
	for i, name := range targets {
		if len(results[i].Rows) > 0 {
			filled = append(filled, name)
		}
	}
	if len(filled) == 0 {
		return nil
	}

	// The tables come last, because the node cuts off a long message.
	return rejection{fmt.Errorf("the source has skipped a gap, so the copy may have rows that were deleted: if the source has snapshot: true, "+
		"empty the targets; or, to keep them as they are, run INSERT INTO %s VALUES (%s, 'gap %s', 0); then replay this change; "+
		"these targets have rows: %s", g.marksTable, nobody, gap, strings.Join(filled, ", ")), plugin.ClassPermanent}
}
