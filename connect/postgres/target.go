package postgres

import (
	"errors"
	"fmt"
	"slices"
	"strings"

	"github.com/jackc/pgx/v5"
)

// target is a table to which changes are applied. Each transaction describes its targets afresh, so that DDL cannot leave a
// description stale.
type target struct {
	table
	// Unique has the columns of each index that is always unique, the primary key first.
	Unique [][]string

	// Shared is set if the table can also hold rows from another source table.
	Shared bool
	// Triggered is set if the table has a trigger that is enabled for replicas.
	Triggered bool
	// Obstacles say why the table cannot become an exact copy, and how to fix that.
	Obstacles []string
}

// applySettings make the server parse and format values as the source did. If the role is allowed to, they also restrict
// triggers to those enabled for replicas, as a subscription does. They simply try this rather than check the privilege,
// because managed servers grant it in their own ways.
var applySettings = []string{
	setTextFormat + `, set_config('array_nulls', 'on', true), set_config('xmloption', 'content', true), set_config('jit', 'off', true)`,
	`DO 'BEGIN SET LOCAL session_replication_role = replica; EXCEPTION WHEN insufficient_privilege THEN END'`,
}

// targetObstacles concern the row c of pg_class and its partitions. In tgtype, 1 means a row trigger, and 28 are
// INSERT, DELETE and UPDATE. Foreign keys and deferrable constraints are triggers too.
const targetObstacles = `
	WITH part AS (SELECT oid, oid::regclass AS name, relkind FROM pg_class
		WHERE oid = ANY (c.oid || ARRAY(SELECT relid::oid FROM pg_partition_tree(c.oid)))),
	session AS (SELECT current_setting('session_replication_role') = 'replica' AS replica)
	SELECT format('%s is not a table: name a table as the target', name) FROM part WHERE relkind NOT IN ('r', 'p')
	UNION ALL
	SELECT format('row-level security hides rows of %s: disable it, or run ALTER ROLE %I BYPASSRLS', c.oid::regclass, current_user)
	WHERE row_security_active(c.oid)
	UNION ALL
	SELECT format('%s has %s, which would not act as under a subscription: run GRANT SET ON PARAMETER session_replication_role TO %I',
		c.oid::regclass, string_agg(DISTINCT coalesce('constraint ' || quote_ident(conname), 'trigger ' || quote_ident(tgname)), ', '), current_user)
	FROM part JOIN pg_trigger ON tgrelid = part.oid LEFT JOIN pg_constraint k ON k.oid = tgconstraint, session
	WHERE NOT replica AND tgenabled IN ('O', 'R') AND tgtype & 28 <> 0 HAVING count(*) > 0
	UNION ALL
	SELECT format('a subscription would not run the statement trigger %I: run ALTER TABLE %s DISABLE TRIGGER %1$I', tgname, c.oid::regclass)
	FROM pg_trigger, session WHERE tgrelid = c.oid AND tgtype & 1 = 0 AND tgtype & 28 <> 0 AND (tgenabled = 'A' OR replica AND tgenabled = 'R')
	UNION ALL
	SELECT format('the rule %I would rewrite the changes: run ALTER TABLE %s DISABLE RULE %1$I', rulename, c.oid::regclass)
	FROM pg_rewrite, session WHERE ev_class = c.oid AND ev_type <> '1' AND ev_enabled IN ('A', CASE WHEN replica THEN 'R' ELSE 'O' END::"char")`

// describeTargets takes the names of the tables to describe, and the target of each source table.
var describeTargets = `SELECT name, json_build_object(` + tableFields + `,
	'Unique', ARRAY(SELECT to_json(` + indexColumns + `) FROM pg_index i WHERE indrelid = c.oid AND indisunique AND indimmediate
		AND indisvalid AND indpred IS NULL AND indexprs IS NULL ORDER BY indisprimary DESC, indexrelid),
	'Shared', (SELECT count(*) > 1 FROM unnest($2::text[]) AS other WHERE to_regclass(other)::oid = ANY (c.oid || ARRAY(
		SELECT relid::oid FROM pg_partition_tree(c.oid) UNION SELECT relid::oid FROM pg_partition_ancestors(c.oid)))),
	'Triggered', EXISTS (SELECT FROM pg_trigger WHERE tgenabled IN ('A', 'R') AND tgtype & 1 = 1
		AND tgrelid = ANY (c.oid || ARRAY(SELECT relid::oid FROM pg_partition_tree(c.oid)))),
	'Obstacles', ARRAY(` + targetObstacles + `))
	FROM unnest($1::text[]) AS name JOIN pg_class c ON c.oid = to_regclass(name)`

// queueDescription fills the returned map when the batch runs. A table that does not exist is left out.
func queueDescription(batch *pgx.Batch, names, all []string) map[string]*target {
	for _, sql := range applySettings {
		batch.Queue(sql)
	}

	targets := map[string]*target{}
	batch.Queue(describeTargets, names, all).Query(func(rows pgx.Rows) error {
		for rows.Next() {
			name, t := "", &target{}
			if err := rows.Scan(&name, t); err != nil {
				return fmt.Errorf("describe the targets: %w", err)
			}
			targets[name] = t
		}
		return rows.Err()
	})
	return targets
}

// rows returns a table reference that includes the table's partitions, but not the tables that inherit from it.
func (t *target) rows() string {
	if t.Partitioned {
		return t.Name
	}
	return "ONLY " + t.Name
}

// uniqueWithin returns the first unique index whose columns all pass, or nil.
func (t *target) uniqueWithin(pass func(name string) bool) []string {
	for _, index := range t.Unique {
		if !slices.ContainsFunc(index, func(name string) bool { return !pass(name) }) {
			return index
		}
	}
	return nil
}

// accepts returns an error if the target cannot take rows with these columns and this key from the named source table.
// Check calls it with the source's catalog, and the sink calls it for each change.
func (t *target) accepts(source string, columns, key []string) error {
	problems := slices.Clone(t.Obstacles)
	for _, name := range columns {
		if t.column(name) == nil {
			problems = append(problems, fmt.Sprintf("%s lacks the column %s of %s: add it", t.Name, quote(name), source))
		}
	}

	if len(key) > 0 && t.uniqueWithin(func(name string) bool { return slices.Contains(key, name) }) == nil {
		problems = append(problems, fmt.Sprintf("%s has no primary key or unique index on (%s), the key of %s: add one that is not deferrable",
			t.Name, quoteAll(key), source))
	}
	return joinProblems(problems)
}

// stuckIdentity explains why a new value of an identity column cannot be applied, or returns "".
func (t *target) stuckIdentity() string {
	i := slices.IndexFunc(t.Columns, func(c column) bool { return c.Identity })
	if i < 0 || !t.Triggered {
		return ""
	}
	return fmt.Sprintf("the triggers of %s would take a new value of %s for a delete and an insert: run ALTER TABLE %[1]s ALTER %[2]s SET GENERATED BY DEFAULT",
		t.Name, quote(t.Columns[i].Name))
}

// sharedTruncate explains why a truncate cannot be applied to a shared target.
func (t *target) sharedTruncate(source string) string {
	return fmt.Sprintf("a truncate of %s would also delete the rows of other tables from %s: give each table its own target", source, t.Name)
}

// sharedSnapshot explains why existing rows cannot be applied to a shared target.
func (t *target) sharedSnapshot(source string) string {
	return fmt.Sprintf("a snapshot can send a row of %s twice, which looks like a row of another table in %s: "+
		"give each table its own target, or publish partitions with publish_via_partition_root", source, t.Name)
}

// joinProblems combines problems into one error, or returns nil if there are none.
func joinProblems(problems []string) error {
	if len(problems) == 0 {
		return nil
	}
	return errors.New(strings.Join(problems, "; "))
}
