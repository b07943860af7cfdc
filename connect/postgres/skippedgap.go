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
//
// The emitter also keeps a mark "gap TIME" of its own, so that a target that is renamed later doesn't bring the gap back.

const nobody = `00000000-0000-0000-0000-000000000000`

// gapGuard keeps the changes after one skipped gap out of targets that have rows from before it.
type gapGuard struct {
	marks   *marks
	job     string
	targets []string // quoted, with their schema
	done    bool
}

// newGapGuard queues the query that finds out whether the copy has passed the gap already.
func newGapGuard(opening *pgx.Batch, m *marks, gap string, targets []string) *gapGuard {
	g := &gapGuard{marks: m, job: "gap " + gap, targets: targets}
	opening.Queue(`SELECT EXISTS (SELECT FROM `+m.table+` WHERE emitter IN ($1::uuid, $2::uuid) AND job = $3::bytea)`, m.emitter, nobody, []byte(g.job)).
		QueryRow(func(row pgx.Row) error { return row.Scan(&g.done) })
	return g
}

func (g *gapGuard) passed() bool { return g.done }

// pass marks the targets for the gap. It returns a rejection if one that had no mark has rows.
func (g *gapGuard) pass(ctx context.Context, conn *pgconn.PgConn) error {
	var batch pgconn.Batch
	for _, name := range g.targets {
		batch.ExecParams(selectRowIfUnmarked(g.marks, name), textArgs(nobody, g.job+" "+name, "0", name), nil, nil, nil)
	}
	batch.ExecParams(insertMark(g.marks), textArgs(g.marks.emitter, g.job, "0"), nil, nil, nil)

	results, err := conn.ExecBatch(ctx, &batch).ReadAll()
	if err != nil {
		return fmt.Errorf("look for rows from before the gap: %w", err)
	}

	var filled []string
	for i, name := range g.targets {
		if len(results[i].Rows) > 0 {
			filled = append(filled, name)
		}
	}
	if len(filled) == 0 {
		g.done = true
		return nil
	}

	// The tables come last, because the node cuts off a long message.
	return rejection{fmt.Errorf("the source has skipped a gap, so the copy may have rows that were deleted: if the source has snapshot: true, "+
		"empty the targets; or, to keep them as they are, run %s; then replay this change; "+
		"these targets have rows: %s", vouch(g.marks, nobody, g.job, "0"), strings.Join(filled, ", ")), plugin.ClassPermanent}
}
