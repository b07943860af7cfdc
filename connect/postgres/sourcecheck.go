package postgres

import (
	"context"
	"errors"
	"fmt"
	"strings"

	"github.com/jackc/pgx/v5/pgxpool"

	"penstock/plugin"
)

// These queries return one row for each problem. They are shared by Check and the running source.
const (
	standby = `SELECT 'the server is a standby: let url name the primary' WHERE pg_is_in_recovery()`

	// hidesRows is true if row-level security may keep the role from a row of the table c, in the command cmd.
	hidesRows = `row_security_active(c.oid) AND (SELECT
			bool_or(polpermissive AND open) IS NOT TRUE OR bool_or(NOT polpermissive AND NOT open)
		FROM pg_policy, coalesce(pg_get_expr(polqual, polrelid) = 'true', NOT polpermissive) AS open
		WHERE polrelid = c.oid AND polcmd::text IN ('*', cmd)
		AND EXISTS (SELECT FROM unnest(polroles) AS r WHERE CASE r WHEN 0 THEN true ELSE pg_has_role(r, 'USAGE') END))`
	hiddenRows = `format('row-level security can hide rows of %1$s: run ALTER ROLE %2$I BYPASSRLS, or CREATE POLICY penstock ON %1$s '
		'TO %2$I USING (true) and exempt the role from restrictive policies', c.oid::regclass, current_user)`

	unfitOutbox = standby + ` UNION SELECT ` + hiddenRows + ` FROM pg_class c, unnest('{r,d}'::text[]) AS cmd
			WHERE c.oid = to_regclass($1) AND ` + hidesRows + `
		UNION SELECT format('rule %I replaces the delete of a row: drop it', rulename) FROM pg_rewrite
			WHERE ev_class = to_regclass($1) AND ev_type = '4' AND is_instead AND ev_enabled <> 'D'
		UNION SELECT format('a crash or a failover empties %1$s: run ALTER TABLE %1$s SET LOGGED', oid::regclass) FROM pg_class
			WHERE oid = to_regclass($1) AND relpersistence = 'u'`
)

// rejectIfAny returns the problems that the query finds as a permanent error.
func rejectIfAny(ctx context.Context, db querier, query string, args ...any) error {
	problems, err := list[string](ctx, db, query+" LIMIT 10", args...)
	if err != nil {
		return fmt.Errorf("read the catalog: %w", err)
	}
	if len(problems) > 0 {
		return plugin.Permanent(errors.New(strings.Join(problems, "; ")))
	}
	return nil
}

// checkReplication finds out whether the source could stream.
func (c sourceConfig) checkReplication(ctx context.Context) []*plugin.Finding {
	const connection = "replication connection"

	pool, err := c.connect(ctx)
	if err != nil {
		return []*plugin.Finding{plugin.Checked(connection, err)}
	}
	defer pool.Close()

	return []*plugin.Finding{
		plugin.Checked(synchronousSetting, refuseIfSynchronous(ctx, pool)),
		plugin.Checked(connection, c.tryReplication(ctx, pool)),
	}
}

// tryReplication opens the connection that the stream needs. It leaves the slot alone.
func (c sourceConfig) tryReplication(ctx context.Context, pool *pgxpool.Pool) error {
	conn, err := connectReplication(ctx, pool)
	if err != nil {
		return err
	}
	defer conn.Close(ctx)

	_, err = identify(ctx, conn, c.Publication, 0)
	return err
}
