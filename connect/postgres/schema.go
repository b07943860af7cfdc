package postgres

import (
	"context"
	"fmt"
	"slices"

	"github.com/jackc/pgx/v5"
	"github.com/jackc/pgx/v5/pgxpool"

	"penstock/connect/internal/columns"
	"penstock/plugin"
)

// migrate runs DDL in one transaction, and one such transaction at a time in a database. The lock timeout keeps a
// waiting ALTER TABLE from blocking the table's readers for long.
func migrate(ctx context.Context, pool *pgxpool.Pool, f func(pgx.Tx) error) error {
	return classify(transact(ctx, pool, func(tx pgx.Tx) error {
		if _, err := tx.Exec(ctx, `SELECT pg_advisory_xact_lock(hashtext('penstock')); SET LOCAL lock_timeout = '5s'`); err != nil {
			return fmt.Errorf("take the advisory lock: %w", err)
		}
		return f(tx)
	}))
}

// createTable looks first, because even IF NOT EXISTS needs the privilege CREATE.
func createTable(ctx context.Context, tx pgx.Tx, name tableName, definition string) error {
	var exists bool
	err := tx.QueryRow(ctx, `SELECT to_regclass($1) IS NOT NULL`, name.sql()).Scan(&exists)
	if err == nil && !exists {
		_, err = tx.Exec(ctx, "CREATE TABLE IF NOT EXISTS "+name.sql()+" ("+definition+")")
	}
	if err != nil {
		return fmt.Errorf("create table %s: %w", name, err)
	}
	return nil
}

// sqlTypes has the type of a new column, the other types that will do, and the types that widen without loss.
var sqlTypes = map[columns.Type]struct {
	name         string
	keep, narrow []string
}{
	columns.Boolean: {name: "boolean"},
	columns.Integer: {"bigint", []string{"numeric"}, []string{"smallint", "integer"}},
	columns.Number:  {"numeric", nil, []string{"smallint", "integer", "bigint"}},
	columns.String:  {"text", []string{"character varying", "uuid", "date", "timestamp with time zone"}, nil},
	columns.JSON:    {name: "jsonb"},
}

// Prepare adds and widens columns, all or none. It never drops or narrows one.
func (t *eventTable) Prepare(ctx context.Context, version *plugin.SchemaVersion) error {
	set, err := columns.Parse(version.JsonSchema)
	if err != nil {
		return err
	}
	err = migrate(ctx, t.pool, func(tx pgx.Tx) (err error) {
		for _, name := range set.Names() {
			if set[name], err = t.prepareColumn(ctx, tx, name, set[name]); err != nil {
				return fmt.Errorf("column %q of %s: %w", name, t.name, err)
			}
		}
		return nil
	})
	if err == nil {
		t.versions.Put(version.DataSchema, set)
	}
	return err
}

// prepareColumn returns the type in which the property must be written.
func (t *eventTable) prepareColumn(ctx context.Context, tx pgx.Tx, name string, want columns.Type) (columns.Type, error) {
	if len(name) > maxName {
		return "", plugin.Permanent(fmt.Errorf("the name is longer than %d bytes", maxName))
	}
	found, err := list[string](ctx, tx, `SELECT format_type(atttypid, atttypmod) FROM pg_attribute
		WHERE attrelid = $1::regclass AND attname = $2`, t.name.sql(), name)
	if err != nil {
		return "", err
	}
	alter, sql := "ALTER TABLE "+t.name.sql(), sqlTypes[want]
	switch {
	case len(found) == 0:
		_, err = tx.Exec(ctx, alter+" ADD COLUMN "+quote(name)+" "+sql.name)
	case found[0] == "jsonb" || found[0] == "json":
		want = columns.JSON
	case slices.Contains(sql.narrow, found[0]):
		_, err = tx.Exec(ctx, alter+" ALTER COLUMN "+quote(name)+" TYPE "+sql.name)
	case found[0] != sql.name && !slices.Contains(sql.keep, found[0]):
		err = plugin.Permanent(fmt.Errorf("it has the type %s, and the schema needs %s: that change could lose data", found[0], sql.name))
	}
	return want, err
}
