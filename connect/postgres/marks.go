package postgres

import (
	"context"
	"crypto/sha256"
	"encoding/hex"
	"errors"
	"fmt"
	"slices"
	"sync/atomic"

	"github.com/jackc/pgx/v5"
	"github.com/jackc/pgx/v5/pgconn"
	"github.com/jackc/pgx/v5/pgxpool"

	"penstock/plugin"
)

const (
	marksTable  tableName = "penstock_marks"
	ownersTable tableName = "penstock_owners"

	// pruneThreshold is the number of settled marks that triggers a DELETE, and maxPrunedMarks is the most that one DELETE removes.
	pruneThreshold = 10_000
	maxPrunedMarks = 200_000
)

// rejectPolicies turns row-level security into an error, where it would silently hide rows.
const rejectPolicies = `SET LOCAL row_security = off`

// marks remembers the events that one emitter has written, by their numbers (Delivery.Seq).
//
// An owner deletes a mark once it will never send the event again. An earlier owner still might, so each owner
// stores its epoch before it deletes anything, and each transaction checks that epoch.
type marks struct {
	table, owners string // quoted, with their schema
	emitter       string // a uuid
	name          string // the emitter's key, for people who read the table of owners
	epoch         int64
	pruned        atomic.Uint64 // the bound of the last DELETE
}

func emitterID(in *plugin.Instance) string {
	hash := sha256.Sum256([]byte(in.Key()))
	return hex.EncodeToString(hash[:16])
}

// homeSchema returns the schema in which the emitter has stored an epoch before, or nothing. The search_path may
// have changed since, and with new marks the sink would write events again.
func homeSchema(ctx context.Context, tx pgx.Tx, in *plugin.Instance) ([]string, error) {
	schemas, err := list[string](ctx, tx, `SELECT nspname FROM pg_class c JOIN pg_namespace n ON n.oid = relnamespace
		WHERE relname = $1 AND relpersistence <> 't' AND has_schema_privilege(n.oid, 'USAGE') AND has_table_privilege(c.oid, 'SELECT')
		ORDER BY pg_table_is_visible(c.oid) DESC, c.oid`, string(ownersTable))
	if err != nil {
		return nil, fmt.Errorf("look for %s: %w", ownersTable, err)
	}

	for _, schema := range schemas {
		owners := quote(schema, string(ownersTable))
		found, err := list[int64](ctx, tx, `SELECT epoch FROM `+owners+` WHERE emitter = $1`, emitterID(in))
		if err != nil {
			return nil, fmt.Errorf("read %s: %w", owners, err)
		}
		if len(found) > 0 {
			return []string{schema}, nil
		}
	}
	return nil, nil
}

// openMarks finds or creates its tables in the schemas of path, and fences earlier owners.
func openMarks(ctx context.Context, tx pgx.Tx, in *plugin.Instance, path []string) (m *marks, err error) {
	m = &marks{emitter: emitterID(in), name: in.Key(), epoch: int64(in.Epoch)}
	if m.table, err = createTable(ctx, tx, path, marksTable, "emitter uuid, job bytea, seq bigint, PRIMARY KEY (emitter, job, seq)"); err != nil {
		return nil, err
	}
	if m.owners, err = createTable(ctx, tx, path, ownersTable, "emitter uuid PRIMARY KEY, name text NOT NULL, epoch bigint NOT NULL"); err != nil {
		return nil, err
	}

	return m, m.storeEpoch(ctx, tx)
}

// storeEpoch writes the emitter's row in the table of owners, even if that changes nothing. It never lowers the epoch.
func (m *marks) storeEpoch(ctx context.Context, db querier) error {
	stored, err := list[int64](ctx, db, `INSERT INTO `+m.owners+` AS o VALUES ($1, $2, $3)
		ON CONFLICT (emitter) DO UPDATE SET epoch = greatest(o.epoch, excluded.epoch) RETURNING epoch`, m.emitter, m.name, m.epoch)
	if err == nil && (len(stored) == 0 || stored[0] < m.epoch) {
		err = errNoEffect
	}
	if err != nil {
		return fmt.Errorf("store the epoch in %s: %w", m.owners, err)
	}
	return nil
}

var errNoEffect = errors.New("a trigger or rule kept the statement from its effect: disable it")

// pendingMarks holds the marks that one transaction tries to insert.
type pendingMarks struct {
	*marks
	job            []byte
	deliveries     []*plugin.Delivery
	seqs, inserted []int64
}

// insert queues the statements that mark the deliveries. They wait for other transactions with the same marks.
// A replay job has marks of its own, because it sends delivered events again on purpose.
func (m *marks) insert(opening *pgx.Batch, job string, deliveries []*plugin.Delivery) *pendingMarks {
	p := &pendingMarks{marks: m, job: append([]byte{}, job...), deliveries: deliveries, seqs: make([]int64, len(deliveries))}
	for i, d := range deliveries {
		p.seqs[i] = int64(d.Seq)
	}

	opening.Queue(`WITH new AS (INSERT INTO `+m.table+` SELECT $1::uuid, $2::bytea, unnest($3::bigint[])
		ON CONFLICT DO NOTHING RETURNING seq) SELECT array_agg(seq) FROM new`, m.emitter, p.job, p.seqs).
		QueryRow(func(row pgx.Row) error { return row.Scan(&p.inserted) })

	// Check the epoch after the insert. If a mark could only be inserted because a later owner had deleted it, that owner's
	// epoch is visible by now.
	opening.Queue(`SELECT coalesce(max(epoch), 0) FROM `+m.owners+` WHERE emitter = $1`, m.emitter).QueryRow(func(row pgx.Row) error {
		var latest int64
		if err := row.Scan(&latest); err != nil || latest <= m.epoch {
			return err
		}
		return fmt.Errorf("fenced: this owner has epoch %d, and %s has %d", m.epoch, m.owners, latest)
	})
	return p
}

// fresh returns the deliveries that had no mark, once the queued statements have run.
func (p *pendingMarks) fresh(ctx context.Context, db querier) ([]*plugin.Delivery, error) {
	if len(p.inserted) == len(p.seqs) {
		return p.deliveries, nil
	}

	// Verify that the other marks really exist. If a trigger had suppressed an insert, its event would look already
	// written.
	found, err := list[int](ctx, db, `SELECT count(*) FROM `+p.table+` WHERE emitter = $1 AND job = $2 AND seq = ANY ($3::bigint[])`,
		p.emitter, p.job, p.seqs)
	if err == nil && found[0] < len(p.seqs) {
		err = errNoEffect
	}
	if err != nil {
		return nil, fmt.Errorf("insert into %s: %w", p.table, err)
	}

	slices.Sort(p.inserted)
	return slices.DeleteFunc(slices.Clone(p.deliveries), func(d *plugin.Delivery) bool {
		_, inserted := slices.BinarySearch(p.inserted, int64(d.Seq))
		return !inserted
	}), nil
}

// prune deletes marks below settled, if there are enough of them. The next DELETE makes up for a failed one.
func (m *marks) prune(ctx context.Context, pool *pgxpool.Pool, settled uint64) error {
	pruned := m.pruned.Load()
	if settled < pruned+pruneThreshold || !m.pruned.CompareAndSwap(pruned, settled) {
		return nil
	}

	own := m.table + ` WHERE emitter = $1 AND job = ''`
	var batch pgx.Batch
	queueBegin(&batch)

	var oldest int64
	batch.Queue(`SELECT coalesce(min(seq), -1) FROM `+own, m.emitter).QueryRow(func(row pgx.Row) error { return row.Scan(&oldest) })

	// Marks have gaps, so the bound comes from counting them.
	batch.Queue(`DELETE FROM `+own+` AND seq < least($2::bigint, (SELECT seq FROM `+own+` ORDER BY seq OFFSET $3 LIMIT 1))`, m.emitter, int64(settled), maxPrunedMarks).
		Exec(func(tag pgconn.CommandTag) error {
			if tag.RowsAffected() == 0 && oldest >= 0 && oldest < int64(settled) {
				return errNoEffect
			}
			return nil
		})
	batch.Queue("COMMIT")

	if err := pool.SendBatch(ctx, &batch).Close(); err != nil {
		return fmt.Errorf("delete old marks from %s: %w", m.table, err)
	}
	return nil
}
