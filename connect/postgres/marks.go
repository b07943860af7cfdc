package postgres

import (
	"context"
	"crypto/sha256"
	"encoding/hex"
	"fmt"
	"slices"
	"sync/atomic"

	"github.com/jackc/pgx/v5"
	"github.com/jackc/pgx/v5/pgxpool"

	"penstock/plugin"
)

const (
	marksTable  tableName = "penstock_marks"
	ownersTable tableName = "penstock_owners"
	// pruneAfter is the number of settled marks that are worth a DELETE. One DELETE takes at most pruneMost.
	pruneAfter = 10_000
	pruneMost  = 200_000
)

// marks remembers the events that one emitter has written, by their sequence numbers.
//
// An owner deletes a mark once it will never send the event again. An earlier owner still might, so each owner
// stores its epoch before it deletes anything, and each transaction checks that epoch.
type marks struct {
	emitter string // a uuid
	epoch   uint64
	pruned  atomic.Uint64 // the bound of the last DELETE
}

func openMarks(ctx context.Context, tx pgx.Tx, in *plugin.Instance) (*marks, error) {
	if err := createTable(ctx, tx, marksTable, "emitter uuid, job bytea, seq bigint, PRIMARY KEY (emitter, job, seq)"); err != nil {
		return nil, err
	}
	if err := createTable(ctx, tx, ownersTable, "emitter uuid PRIMARY KEY, name text NOT NULL, epoch bigint NOT NULL"); err != nil {
		return nil, err
	}
	hash := sha256.Sum256([]byte(in.Key()))
	m := &marks{emitter: hex.EncodeToString(hash[:16]), epoch: in.Epoch}
	_, err := tx.Exec(ctx, `INSERT INTO penstock_owners AS o VALUES ($1, $2, $3)
		ON CONFLICT (emitter) DO UPDATE SET epoch = greatest(o.epoch, excluded.epoch)`, m.emitter, in.Key(), m.epoch)
	if err != nil {
		return nil, fmt.Errorf("store the epoch: %w", err)
	}
	return m, nil
}

// claim marks the deliveries, and returns those that had no mark. It waits for other transactions with the same marks.
// A replay job has marks of its own, because it sends delivered events again on purpose.
func (m *marks) claim(ctx context.Context, tx pgx.Tx, job string, deliveries []*plugin.Delivery) ([]*plugin.Delivery, error) {
	seqs := make([]int64, len(deliveries))
	for i, d := range deliveries {
		seqs[i] = int64(d.Seq)
	}
	var inserted []int64
	err := tx.QueryRow(ctx, `WITH new AS (INSERT INTO penstock_marks SELECT $1, $2, unnest($3::bigint[])
		ON CONFLICT DO NOTHING RETURNING seq) SELECT array_agg(seq) FROM new`, m.emitter, []byte(job), seqs).Scan(&inserted)
	if err != nil {
		return nil, fmt.Errorf("insert marks: %w", err)
	}
	// This must follow the insert. If a later owner's delete made room for a mark, its epoch is visible by now.
	later, err := list[int64](ctx, tx, `SELECT epoch FROM penstock_owners WHERE emitter = $1 AND epoch > $2`, m.emitter, m.epoch)
	if err != nil {
		return nil, fmt.Errorf("read the epoch: %w", err)
	}
	if len(later) > 0 {
		return nil, fmt.Errorf("fenced: this owner has epoch %d, and %s has %d", m.epoch, ownersTable, later[0])
	}
	slices.Sort(inserted)
	fresh := make([]*plugin.Delivery, 0, len(inserted))
	for _, d := range deliveries {
		if len(fresh) < len(inserted) && int64(d.Seq) == inserted[len(fresh)] {
			fresh = append(fresh, d)
		}
	}
	return fresh, nil
}

// prune deletes marks below settled, if there are enough of them. The next DELETE makes up for a failed one.
func (m *marks) prune(ctx context.Context, pool *pgxpool.Pool, settled uint64) error {
	pruned := m.pruned.Load()
	if settled < pruned+pruneAfter || !m.pruned.CompareAndSwap(pruned, settled) {
		return nil
	}
	_, err := pool.Exec(ctx, `DELETE FROM penstock_marks WHERE emitter = $1 AND job = ''
		AND seq < least($2, $3 + (SELECT min(seq) FROM penstock_marks WHERE emitter = $1 AND job = ''))`, m.emitter, settled, pruneMost)
	if err != nil {
		return fmt.Errorf("delete old marks: %w", err)
	}
	return nil
}
