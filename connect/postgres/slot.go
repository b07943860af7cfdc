package postgres

import (
	"context"
	"errors"
	"fmt"

	"github.com/jackc/pglogrepl"
	"github.com/jackc/pgx/v5"
	"github.com/jackc/pgx/v5/pgxpool"

	"penstock/plugin"
)

// slot is a logical replication slot, seen through ordinary connections.
type slot struct {
	pool *pgxpool.Pool
	name string
}

// create creates the slot. It enables failover if the server supports it, so that a standby can keep a copy.
func (s slot) create(ctx context.Context) error {
	var failover bool
	err := s.pool.QueryRow(ctx, `SELECT current_setting('server_version_num')::int >= 170000`).Scan(&failover)
	if err != nil {
		return fmt.Errorf("read the server's version: %w", err)
	}

	sql := `SELECT pg_create_logical_replication_slot($1, 'pgoutput')`
	if failover {
		sql = `SELECT pg_create_logical_replication_slot($1, 'pgoutput', failover => true)`
	}
	if _, err = s.pool.Exec(ctx, sql, s.name); err != nil {
		return fmt.Errorf("create slot %s, which waits for all running transactions: %w", s.name, err)
	}
	return nil
}

// drop removes the slot, unless it belongs to another database or output plugin. It fails if the slot is in use.
func (s slot) drop(ctx context.Context) error {
	_, err := s.pool.Exec(ctx, `SELECT pg_drop_replication_slot(slot_name) FROM pg_replication_slots
		WHERE slot_name = $1 AND plugin = 'pgoutput' AND database = current_database()`, s.name)
	if err != nil {
		return classify(fmt.Errorf("drop slot %s: %w", s.name, err))
	}
	return nil
}

type slotState struct {
	exists    bool
	lost      bool          // the server has given up the slot's WAL
	confirmed pglogrepl.LSN // the slot sends nothing that commits before it
}

// inspect returns the state of the slot, and updates its gauges.
func (s slot) inspect(ctx context.Context) (state slotState, err error) {
	var lag, retained float64
	err = s.pool.QueryRow(ctx, `SELECT coalesce(wal_status = 'lost', false), coalesce(confirmed_flush_lsn, '0/0')::text,
		coalesce(pg_current_wal_lsn() - confirmed_flush_lsn, 0), coalesce(pg_current_wal_lsn() - restart_lsn, 0)
		FROM pg_replication_slots WHERE slot_name = $1`, s.name).Scan(&state.lost, &state.confirmed, &lag, &retained)
	if errors.Is(err, pgx.ErrNoRows) {
		return state, nil
	}
	if err != nil {
		return state, fmt.Errorf("read slot %s: %w", s.name, err)
	}

	state.exists = true
	plugin.SetGauge("slot_lag_bytes", lag)
	plugin.SetGauge("slot_retained_bytes", retained)
	return state, nil
}
