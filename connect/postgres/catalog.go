package postgres

import "fmt"

// These SQL expressions describe a column. They expect its pg_attribute row under the alias a.
const (
	// baseType is the OID of the column's type, with domains resolved to their underlying type.
	baseType = `(WITH RECURSIVE chain AS (SELECT oid, typbasetype FROM pg_type WHERE oid = a.atttypid
		UNION ALL SELECT y.oid, y.typbasetype FROM chain, LATERAL (SELECT * FROM pg_type WHERE oid = chain.typbasetype OFFSET 0) y)
		SELECT oid FROM chain WHERE typbasetype = 0)`

	// typeGrant is the grant that the role lacks to name the column's type in a cast, or NULL.
	typeGrant = `(SELECT min(format('run GRANT USAGE ON SCHEMA %s TO %I', typnamespace::regnamespace, current_user))
		FROM pg_type WHERE oid IN (a.atttypid, ` + baseType + `) AND NOT has_schema_privilege(typnamespace, 'USAGE'))`

	// defaultGrant is the grant that the role lacks to compute the column's default, or NULL.
	defaultGrant = `(SELECT min('run GRANT ' || CASE
			WHEN refclassid = 'pg_proc'::regclass THEN
				CASE WHEN NOT has_function_privilege(refobjid, 'EXECUTE') THEN 'EXECUTE ON FUNCTION ' || refobjid::regprocedure END
			WHEN refclassid = 'pg_class'::regclass AND (SELECT relkind = 'S' FROM pg_class WHERE oid = refobjid) THEN
				CASE WHEN NOT has_sequence_privilege(refobjid, 'USAGE, UPDATE') THEN 'USAGE ON SEQUENCE ' || refobjid::regclass END
			END || ' TO ' || quote_ident(current_user))
		FROM pg_depend WHERE classid = (CASE WHEN a.atthasdef THEN 'pg_attrdef' ELSE 'pg_type' END)::regclass
		AND objid = coalesce((SELECT oid FROM pg_attrdef WHERE adrelid = a.attrelid AND adnum = a.attnum), a.atttypid))`
)

// operator returns SQL for the full name of the operator that an index on a type uses for = or >. The search_path may
// lack the schema of an extension. The types without an operator class of their own, such as enums, use built-in ones.
func operator(typeOID, name string) string {
	strategy := map[string]int{"=": 3, ">": 5}[name]
	return fmt.Sprintf(`coalesce((SELECT (SELECT format('OPERATOR(%%s.%%s)', oprnamespace::regnamespace, oprname) FROM pg_operator WHERE oid = amopopr)
		FROM pg_amop WHERE amoplefttype = %[1]s AND amoprighttype = %[1]s AND amopstrategy = %[2]d AND amopfamily = (SELECT opcfamily
			FROM pg_opclass WHERE opcdefault AND opcintype = %[1]s AND opcmethod = (SELECT oid FROM pg_am WHERE amname = 'btree'))),
		'OPERATOR(pg_catalog.%[3]s)')`, typeOID, strategy, name)
}
