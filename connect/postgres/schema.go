package postgres

import (
	"context"
	"fmt"
	"slices"
	"strings"

	"github.com/jackc/pgx/v5"
	"github.com/jackc/pgx/v5/pgxpool"

	"penstock/connect/internal/columns"
	"penstock/plugin"
)

// migrate runs f in a transaction that holds a database-wide advisory lock, so that only one migration runs at a time. The
// lock timeout keeps a waiting ALTER TABLE from blocking the table's readers for long.
func migrate(ctx context.Context, pool *pgxpool.Pool, f func(pgx.Tx) error) error {
	return classify(transact(ctx, pool, func(tx pgx.Tx) error {
		if _, err := tx.Exec(ctx, `SELECT pg_advisory_xact_lock(hashtext('penstock')); SET LOCAL lock_timeout = '5s';`+rejectPolicies); err != nil {
			return fmt.Errorf("take the advisory lock: %w", err)
		}
		return f(tx)
	}))
}

func searchPath(ctx context.Context, tx pgx.Tx) ([]string, error) {
	path, err := list[string](ctx, tx, `SELECT unnest(current_schemas(false))`)
	if err != nil {
		return nil, fmt.Errorf("read the search_path: %w", err)
	}
	return path, nil
}

// locate returns the quoted, schema-qualified names of tables. An unqualified name gets the first schema in path that
// contains the table, or the first schema in path if none does. It never resolves to a temporary table, which another
// client of a pooler may have left behind.
func locate(ctx context.Context, tx pgx.Tx, path []string, names ...tableName) ([]string, error) {
	located := make([]string, len(names))
	var batch pgx.Batch
	for i, name := range names {
		located[i] = name.sql()
		if strings.Contains(string(name), ".") {
			continue
		}
		if len(path) == 0 {
			return nil, fmt.Errorf("the search_path has no schema for %s: set one for the role, and grant USAGE on it", name)
		}

		batch.Queue(`SELECT format('%I.%I', schema, $2::text) FROM unnest($1::text[]) WITH ORDINALITY AS path (schema, place)
			ORDER BY to_regclass(format('%I.%I', schema, $2::text)) IS NULL, place LIMIT 1`, path, string(name)).
			QueryRow(func(row pgx.Row) error { return row.Scan(&located[i]) })
	}

	if err := tx.SendBatch(ctx, &batch).Close(); err != nil {
		return nil, fmt.Errorf("look for the tables: %w", err)
	}
	return located, nil
}

// createTable creates a table if necessary, and returns its name as locate does. It checks for the table first, because
// even IF NOT EXISTS requires the CREATE privilege.
func createTable(ctx context.Context, tx pgx.Tx, path []string, name tableName, definition string) (string, error) {
	located, err := locate(ctx, tx, path, name)
	if err != nil {
		return "", err
	}

	var exists bool
	err = tx.QueryRow(ctx, `SELECT to_regclass($1) IS NOT NULL`, located[0]).Scan(&exists)
	if err == nil && !exists {
		_, err = tx.Exec(ctx, "CREATE TABLE IF NOT EXISTS "+located[0]+" ("+definition+")")
	}
	if err != nil {
		return "", fmt.Errorf("create table %s: %w", name, err)
	}
	return located[0], nil
}

// sqlTypes maps each column type to the SQL type for a new column (name), the existing types that are also acceptable
// (keep), and those that can be widened without loss (narrow).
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
			if len(name) > maxName || strings.ContainsRune(name, 0) {
				// No column can have this name. The value is still stored in ce_event.
				delete(set, name)
				continue
			}
			if set[name], err = t.prepareColumn(ctx, tx, columnFor(name), set[name]); err != nil {
				return fmt.Errorf("column %q of %s: %w", name, t.name, err)
			}
		}
		return nil
	})
	if err != nil {
		return err
	}

	t.versions.Put(version.DataSchema, set)
	return nil
}

// columnFor returns the column name for a property. It adds a prefix to names that collide with PostgreSQL's system
// columns.
func columnFor(property string) string {
	switch property {
	case "tableoid", "xmin", "cmin", "xmax", "cmax", "ctid":
		return columns.ReservedPrefix + property
	}
	return property
}

// prepareColumn adds or widens a column as necessary, and returns the type in which its values must be written.
func (t *eventTable) prepareColumn(ctx context.Context, tx pgx.Tx, name string, want columns.Type) (columns.Type, error) {
	found, err := list[string](ctx, tx, `SELECT format_type(atttypid, atttypmod) FROM pg_attribute
		WHERE attrelid = $1::regclass AND attname = $2`, t.sql, name)
	if err != nil {
		return "", err
	}

	alter := "ALTER TABLE " + t.sql
	sql := sqlTypes[want]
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
