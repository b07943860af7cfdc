package postgres

import (
	"context"
	"fmt"
	"time"

	"github.com/jackc/pglogrepl"
	"github.com/jackc/pgx/v5/pgxpool"

	"penstock/plugin"
)

// slot is a logical replication slot, seen through ordinary connections.
type slot struct {
	pool *pgxpool.Pool
	name string
}

// create does nothing if the slot exists.
func (s slot) create(ctx context.Context, publication string) error {
	// A slot that is older than its publication fails for ever at the first change between the two.
	problems, err := list[string](ctx, s.pool, missingPublication, publication)
	if err != nil {
		return fmt.Errorf("look for the publication: %w", err)
	}
	if len(problems) > 0 {
		return plugin.Permanent(fmt.Errorf("create slot %s: %s", s.name, problems[0]))
	}
	_, err = s.pool.Exec(ctx, `SELECT pg_create_logical_replication_slot($1, 'pgoutput')
		WHERE NOT EXISTS (SELECT FROM pg_replication_slots WHERE slot_name = $1)`, s.name)
	if err != nil {
		return fmt.Errorf("create slot %s, which waits for all running transactions: %w", s.name, err)
	}
	return nil
}

// drop leaves the slots of other databases and plugins alone. The server refuses to drop a slot that is in use.
func (s slot) drop(ctx context.Context) error {
	_, err := s.pool.Exec(ctx, `SELECT pg_drop_replication_slot(slot_name) FROM pg_replication_slots
		WHERE slot_name = $1 AND plugin = 'pgoutput' AND database = current_database()`, s.name)
	if err != nil {
		return classify(fmt.Errorf("drop slot %s: %w", s.name, err))
	}
	return nil
}

// measure sets the gauges, and returns the position before which the slot sends nothing.
func (s slot) measure(ctx context.Context) (confirmed pglogrepl.LSN, err error) {
	var lag, retained float64
	err = s.pool.QueryRow(ctx, `SELECT confirmed_flush_lsn::text, pg_current_wal_lsn() - confirmed_flush_lsn,
		pg_current_wal_lsn() - restart_lsn FROM pg_replication_slots WHERE slot_name = $1`, s.name).Scan(&confirmed, &lag, &retained)
	if err != nil {
		return 0, fmt.Errorf("read slot %s: %w", s.name, err)
	}
	plugin.SetGauge("slot_lag_bytes", lag)
	plugin.SetGauge("slot_retained_bytes", retained)
	return confirmed, nil
}

// watch measures until ctx ends. It is independent of Read, because the lag matters most when the node stops reading.
func (s slot) watch(ctx context.Context, every time.Duration) {
	for {
		select {
		case <-ctx.Done():
			return
		case <-time.After(every):
		}
		attempt, cancel := context.WithTimeout(ctx, connectTimeout)
		_, _ = s.measure(attempt) // Read reports a lost server
		cancel()
	}
}
