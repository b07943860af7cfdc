package postgres

import (
	"context"
	"errors"
	"maps"
	"slices"
	"strings"

	"github.com/jackc/pgx/v5"

	"penstock/plugin"
)

// step is one step of a check. Its query returns one row for each problem.
type step struct {
	subject string
	query   string
	args    []any
}

// check reports the problems of steps as failures, and those of risks as warnings.
func (c connection) check(ctx context.Context, steps []step, risks ...step) []*plugin.Finding {
	pool, err := c.connect(ctx)
	findings := []*plugin.Finding{plugin.Checked("log in", err)}
	if err != nil {
		return findings
	}
	defer pool.Close()

	for i, s := range slices.Concat(steps, risks) {
		var problems []string
		err := transact(ctx, pool, func(tx pgx.Tx) (err error) {
			problems, err = list[string](ctx, tx, s.query+" LIMIT 10", s.args...)
			return err
		})
		if len(problems) > 0 {
			err = errors.New(strings.Join(problems, "; "))
		}

		finding := plugin.Checked(s.subject, err)
		if err != nil && i >= len(steps) {
			finding = plugin.Warning(s.subject, err)
		}
		findings = append(findings, finding)
	}
	return findings
}

// steps returns the queries that check whether the database is set up for this source.
func (c sourceConfig) steps() []step {
	if c.Outbox != "" {
		return []step{
			{"columns", `SELECT '' FROM (` + selectOutbox(c.Outbox) + `) AS outbox WHERE false`, []any{0, nil}},
			privileges(c.Outbox, "SELECT", "DELETE"),
			{"reads and deletes reach every row", unfitOutbox, []any{c.Outbox.sql()}},
		}
	}
	return []step{
		{"primary", standby, nil},
		{"wal_level", `SELECT format('wal_level is %s: run ALTER SYSTEM SET wal_level = logical, and restart the server', setting)
			FROM pg_settings WHERE name = 'wal_level' AND setting <> 'logical'`, nil},
		{"role", `SELECT format('run ALTER ROLE %I REPLICATION', rolname) FROM pg_roles
			WHERE rolname = current_user AND NOT (rolreplication OR rolsuper)
			AND pg_has_role(to_regrole('rds_replication'), 'member') IS NOT TRUE`, nil},
		{"publication", missingPublication, []any{c.Publication}},
		{"published tables", emptyPublication, []any{c.Publication}},
		{"replica identity", identityProblems, []any{c.Publication}},
		{"slot", `SELECT format('the slot has plugin %L, database %L and wal_status %L: %s', plugin, database, wal_status,
			CASE wal_status WHEN 'lost' THEN 'penstock source skip accepts the loss, and replaces the slot' ELSE 'choose another name' END)
			FROM pg_replication_slots WHERE slot_name = $1
			AND (plugin IS DISTINCT FROM 'pgoutput' OR database <> current_database() OR wal_status = 'lost')
			UNION ALL SELECT 'no slot is free: raise max_replication_slots' FROM pg_replication_slots
			HAVING count(*) FILTER (WHERE slot_name <> $1) >= current_setting('max_replication_slots')::int`, []any{c.Slot}},
	}
}

// unawaitedStandby finds standbys that logical replication does not wait for. It returns no rows before PostgreSQL 17,
// which introduced the setting.
const unawaitedStandby = `SELECT format('the source can get changes before the standby with the slot %s has them, and a failover '
	'would then be a gap: set synchronized_standby_slots', string_agg(slot_name, ' or '))
	FROM pg_replication_slots WHERE slot_type = 'physical' AND NOT temporary AND current_setting('synchronized_standby_slots', true) = ''
	HAVING count(*) > 0`

const missingPublication = `SELECT format('publication %1$I does not exist: run CREATE PUBLICATION %1$I FOR TABLE ...', $1::text)
	WHERE NOT EXISTS (SELECT FROM pg_publication WHERE pubname = $1)`

// steps returns the queries that check whether the database is set up for this sink.
func (c sinkConfig) steps() []step {
	steps := []step{
		{"writable", `SELECT 'the server is a standby, or default_transaction_read_only is on'
			WHERE current_setting('transaction_read_only')::bool`, nil},
		creatable(marksTable), writable(string(marksTable), []tableName{marksTable}, "SELECT", "INSERT", "DELETE"),
		creatable(ownersTable), writable(string(ownersTable), []tableName{ownersTable}, "SELECT", "INSERT", "UPDATE"),
		{"rules", `SELECT format('the rule %I would rewrite the marks: run DROP RULE %1$I ON %s', rulename, ev_class::regclass)
			FROM pg_rewrite WHERE ev_class IN (to_regclass($1), to_regclass($2))`, []any{marksTable.sql(), ownersTable.sql()}},
	}

	if c.Table == "" {
		return append(steps, writable("the targets", slices.Sorted(maps.Values(c.Apply)), "SELECT", "INSERT", "UPDATE", "DELETE"))
	}
	return append(steps, creatable(c.Table), writable(string(c.Table), []tableName{c.Table}, "INSERT"),
		step{"defaults", `SELECT * FROM (SELECT ` + defaultGrant + ` AS missing FROM pg_attribute a
			WHERE attrelid = to_regclass($1) AND attnum > 0) AS grants WHERE missing IS NOT NULL`, []any{c.Table.sql()}},
		step{"columns", `SELECT format('%s lacks the column %s: add it, or let the sink create the table', to_regclass($1), name)
			FROM unnest(string_to_array($2, ', ')) AS name WHERE to_regclass($1) IS NOT NULL
			AND NOT EXISTS (SELECT FROM pg_attribute WHERE attrelid = to_regclass($1) AND attname = name)`, []any{c.Table.sql(), eventColumnNames}})
}

// writable returns a step that checks the tables for missing privileges and row-level security. It ignores tables that do
// not exist.
func writable(subject string, tables []tableName, needed ...string) step {
	names := make([]string, len(tables))
	for i, table := range tables {
		names[i] = table.sql()
	}
	return step{"privileges on " + subject, `WITH t AS (SELECT DISTINCT to_regclass(unnest($1::text[])) AS name)
		SELECT format('run GRANT %s ON %s TO %I', p, name, current_user) FROM t, unnest($2::text[]) AS p WHERE NOT has_table_privilege(name, p)
		UNION ALL SELECT format('row-level security applies to %s: disable it, or run ALTER ROLE %I BYPASSRLS', name, current_user)
		FROM t WHERE row_security_active(name)`, []any{names, needed}}
}

// creatable returns a step that passes if the table exists or the role may create it.
func creatable(table tableName) step {
	schema, _, qualified := strings.Cut(string(table), ".")
	return step{"table " + string(table), `SELECT format('it does not exist: run GRANT CREATE ON SCHEMA %I TO %I', name, current_user)
		FROM (SELECT CASE WHEN $3 THEN $2::text ELSE current_schema END) AS schema (name)
		WHERE to_regclass($1) IS NULL AND NOT has_schema_privilege(name, 'CREATE')`, []any{table.sql(), schema, qualified}}
}

// privileges returns a step that checks the role's privileges on a table, if the table exists.
func privileges(table tableName, needed ...string) step {
	return step{"privileges on " + string(table), `SELECT format('run GRANT %s ON %s TO %I', p, to_regclass($1), current_user)
		FROM unnest($2::text[]) AS p WHERE NOT has_table_privilege(to_regclass($1), p)`, []any{table.sql(), needed}}
}
