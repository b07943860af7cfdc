package postgres

import (
	"strconv"
	"testing"

	"github.com/jackc/pgx/v5"
	"github.com/jackc/pgx/v5/pgxpool"
	"github.com/stretchr/testify/require"

	"penstock/connect/internal/pgtest"
	"penstock/connect/internal/suite"
)

// The plain client also writes marks and rows in one transaction. It never deletes a mark.
func BenchmarkPostgreSQLOut(b *testing.B) {
	ctx, db := b.Context(), pgtest.New(b)
	db.SQL("CREATE TABLE plain (" + eventColumns + ")")
	pool, err := pgxpool.New(ctx, db.AdminURL("app"))
	require.NoError(b, err)
	defer pool.Close()
	suite.BenchmarkSink(b, "postgres", pgtest.Config(db.Addr).With(suite.Map{"table": "events"}), func(first int, events [][]byte) error {
		return pgx.BeginFunc(ctx, pool, func(tx pgx.Tx) error {
			_, err := tx.Exec(ctx, `INSERT INTO penstock_marks SELECT $1, '', generate_series($2::int, $3) ON CONFLICT DO NOTHING`,
				[16]byte{}, first, first+len(events)-1)
			if err != nil {
				return err
			}
			_, err = tx.CopyFrom(ctx, pgx.Identifier{"plain"}, []string{"ce_seq", "ce_id", "ce_source", "ce_type", "ce_event"},
				pgx.CopyFromSlice(len(events), func(i int) ([]any, error) {
					return []any{first + i, strconv.Itoa(first + i), "/test", "test", events[i]}, nil
				}))
			return err
		})
	})
}
