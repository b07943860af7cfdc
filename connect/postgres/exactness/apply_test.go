package exactness

import (
	"cmp"
	"fmt"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"

	"penstock/connect/internal/pgtest"
	"penstock/connect/internal/suite"
	"penstock/connect/internal/systems"
	"penstock/connect/postgres"
)

// mirror is one schema in the databases app and copy.
type mirror struct {
	*pipe
	schema           string
	original, copied session
}

// setup describes a mirror. Its zero values publish the table t, and copy it as the role replicator.
type setup struct {
	both, source, target string // SQL, in this order
	publish, role        string
	apply                map[string]string // without the schema
}

func server(t *testing.T, version int) *pgtest.Server {
	systems.Only(t)
	t.Parallel()
	db := pgtest.NewOfVersion(t, version)
	prepare(t, db)
	return db
}

func newMirror(t *testing.T, db *pgtest.Server, s setup) *mirror {
	m := &mirror{original: connect(t, db, "app"), copied: connect(t, db, "copy")}
	m.schema = m.original.run(`SELECT 'm' || txid_current()`)
	create := fmt.Sprintf("CREATE SCHEMA %s; SET search_path = %[1]s; %s %s %s;", m.schema, createTypes, createBeat, s.both)
	m.original.run(create + s.source + "; CREATE PUBLICATION " + m.schema + " FOR TABLE beat, " + cmp.Or(s.publish, "t"))
	m.copied.run(create + s.target)
	if s.apply == nil {
		s.apply = map[string]string{"t": "t"}
	}
	apply := suite.Map{m.schema + ".beat": m.schema + ".beat"}
	for source, target := range s.apply {
		apply[m.schema+"."+source] = m.schema + "." + target
	}
	m.pipe = newPipe(t, login(db.Addr, "app", "app"), m.schema, login(db.Addr, cmp.Or(s.role, "replicator"), "copy"), apply)
	m.to.Name += m.schema
	return m
}

func (m *mirror) start() *mirror {
	failures, _ := m.check()
	require.Empty(m.t, failures)
	m.open()
	return m
}

func (m *mirror) change(sql string) error {
	m.original.run(sql + "; INSERT INTO beat DEFAULT VALUES")
	return m.catchUp()
}

func (m *mirror) requireEqualAfter(sql string) {
	m.t.Helper()
	require.NoError(m.t, m.change(sql), sql)
	for _, table := range m.original.tables(m.schema) {
		require.Equal(m.t, m.original.rows(table), m.copied.rows(table), "%s after %s", table, sql)
	}
}

func (m *mirror) requireFailure(want string) {
	m.t.Helper()
	failures, _ := m.check()
	require.Contains(m.t, strings.ReplaceAll(failures, m.schema+".", ""), want)
}

func TestTheCopyGetsExactValuesAfterATypeIsWidened(t *testing.T) {
	db := server(t, pgtest.Oldest)
	const create, widen = `CREATE TABLE t (id int PRIMARY KEY, due date, price real)`, `ALTER TABLE t ALTER due TYPE timestamp, ALTER price TYPE float8`
	m := newMirror(t, db, setup{both: create}).start()
	m.requireEqualAfter(`INSERT INTO t VALUES (1, '2026-01-01', 1.5)`)
	m.copied.run(widen)
	m.requireEqualAfter(widen + `; INSERT INTO t VALUES (9, '2026-03-04 15:16:17', 1234567.891)`)

	// The sink waits for a target that is widened too late.
	m = newMirror(t, db, setup{both: create}).start()
	require.ErrorContains(t, m.change(widen+`; INSERT INTO t VALUES (9, '2026-03-04 15:16:17', 0.5)`), `the column "due"`)
	m.requireFailure("has the type date, which can lose a part of a value")
	m.copied.run(widen)
	m.requireEqualAfter(`SELECT`)
}

func TestNoNarrowerTypeRoundsInSilence(t *testing.T) {
	db := server(t, pgtest.Oldest)
	for _, c := range [][3]string{
		{"numeric", "numeric(9,2)", "1.005"}, {"float8", "real", "1234567.891"}, {"bigint", "float8", "9007199254740993"},
		{"numeric", "rate", "0.0005"}, {"timestamp[]", "date[]", "'{2026-03-04 05:06}'"}, {"timestamptz", "timestamptz(0)", "'2026-03-04 05:06:07.8'"},
		{"text", "varchar(2)", "'ab '"}, {"text", "name", "repeat('n', 64)"}, {"timetz", "time", "'05:06+02'"}, {"interval", "interval day", "'25 hours'"},
	} {
		const create = "CREATE TABLE t (id int PRIMARY KEY, v %s)"
		m := newMirror(t, db, setup{source: fmt.Sprintf(create, c[0]), target: fmt.Sprintf(create, c[1])})
		m.requireFailure("can lose a part of a value")
		m.open()
		require.ErrorContains(t, m.change("INSERT INTO t VALUES (1, "+c[2]+")"), "does not keep the value", c)
		require.Empty(t, m.copied.run("TABLE t"))
	}
}

func TestAChangeReachesOnlyTheRowsOfItsOwnTable(t *testing.T) {
	db := server(t, pgtest.Oldest)
	const partitioned = `CREATE TABLE t (id int PRIMARY KEY) PARTITION BY RANGE (id);
		CREATE TABLE t1 PARTITION OF t FOR VALUES FROM (0) TO (10); CREATE TABLE t2 PARTITION OF t FOR VALUES FROM (10) TO (20)`
	for _, apply := range []map[string]string{{"t1": "t", "t2": "t"}, {"t1": "t", "t2": "t2"}} {
		m := newMirror(t, db, setup{both: partitioned, apply: apply})
		m.open()
		m.requireEqualAfter(`INSERT INTO t VALUES (1), (11), (12)`)
		err := m.change(`TRUNCATE t1`)
		require.Equal(t, "11\n12", m.copied.run(`TABLE t2 ORDER BY id`))
		require.ErrorContains(t, err, "give each table its own target")
		m.requireFailure("a truncate of t1 would also delete the rows of other tables")
	}
	newMirror(t, db, setup{both: partitioned}).requireFailure("apply has no target for t1, t2")
	m := newMirror(t, db, setup{both: partitioned, apply: map[string]string{"t1": "t1", "t2": "t2"}}).start()
	m.requireEqualAfter(`INSERT INTO t VALUES (1), (2), (11); UPDATE t SET id = 12 WHERE id = 2; TRUNCATE t1`)

	m = newMirror(t, db, setup{
		apply: map[string]string{"t": "t", "child": "child"},
		both:  `CREATE TABLE t (id int PRIMARY KEY); CREATE TABLE child (PRIMARY KEY (id)) INHERITS (t)`,
	}).start()
	m.requireEqualAfter(`INSERT INTO t VALUES (1), (2), (3); INSERT INTO child VALUES (1), (2), (3)`)
	m.requireEqualAfter(`DELETE FROM ONLY t WHERE id = 1; UPDATE ONLY t SET id = 4 WHERE id = 2; TRUNCATE ONLY t`)

	m = newMirror(t, db, setup{
		publish: "t, u",
		apply:   map[string]string{"t": "t", "u": "t"},
		both:    `CREATE TABLE t (id int PRIMARY KEY, v text); CREATE TABLE u (LIKE t INCLUDING ALL)`,
	})
	m.open()
	require.ErrorContains(t, m.change(`INSERT INTO t VALUES (1, 't'); INSERT INTO u VALUES (1, 'u')`), "duplicate key")
}

func TestTargetsWithTheSourcesDefinitionAreExact(t *testing.T) {
	db := server(t, pgtest.Newest)
	for _, c := range []struct {
		setup
		changes string
	}{
		{setup{both: `CREATE TABLE t (id text PRIMARY KEY, no bigint GENERATED ALWAYS AS IDENTITY, v text); ALTER TABLE t ALTER v SET STORAGE EXTERNAL`},
			`INSERT INTO t (id) VALUES ('a'), ('b'); UPDATE t SET v = repeat('v', 9000); UPDATE t SET no = DEFAULT WHERE id = 'a'`},
		{setup{both: `CREATE TABLE t (id int GENERATED ALWAYS AS IDENTITY PRIMARY KEY)`},
			`INSERT INTO t DEFAULT VALUES; UPDATE t SET id = DEFAULT`},
		{setup{both: `CREATE TABLE t (id int PRIMARY KEY, g int GENERATED ALWAYS AS (id * 2) STORED)`, publish: "t WITH (publish_generated_columns = stored)"},
			`INSERT INTO t VALUES (1); UPDATE t SET id = 2`},
		{setup{both: `CREATE TABLE t (room int4range, during int4range, v int, PRIMARY KEY (room, during WITHOUT OVERLAPS))`},
			`INSERT INTO t VALUES ('[1,2)', '[1,5)'), ('[1,2)', '[5,9)'); UPDATE t SET v = 1; DELETE FROM t WHERE during @> 2`},
		{setup{both: `CREATE TABLE t (id int PRIMARY KEY DEFERRABLE, j json); ALTER TABLE t REPLICA IDENTITY FULL`},
			`INSERT INTO t VALUES (1, '1'), (2, '2'), (3, NULL); UPDATE t SET id = id + 1`},
		{setup{both: `CREATE TABLE t (id int PRIMARY KEY, mail text NOT NULL UNIQUE); ALTER TABLE t REPLICA IDENTITY USING INDEX t_mail_key`},
			`INSERT INTO t VALUES (1, 'a'), (2, 'b'); UPDATE t SET id = id + 10; DELETE FROM t WHERE id = 11`},
		{setup{both: `CREATE TABLE t (p pair, f feeling); ALTER TABLE t REPLICA IDENTITY FULL`},
			`INSERT INTO t VALUES (NULL, 'ok'), ('(,,)', 'ok'), ('(,,)', 'ok'), (NULL, NULL); DELETE FROM t WHERE ctid = '(0,3)'; UPDATE t SET f = 'sad'`},
	} {
		newMirror(t, db, c.setup).start().requireEqualAfter(c.changes)
	}
}

func TestTheCheckAndTheSinkNameATargetThatCannotBeExact(t *testing.T) {
	db := server(t, pgtest.Oldest)
	const source = `CREATE TABLE t (id int PRIMARY KEY, v int)`
	for want, target := range map[string]string{
		`lacks the column "v"`:            `CREATE TABLE t (id int PRIMARY KEY)`,
		`no primary key or unique index`:  `CREATE TABLE t (id int, v int, PRIMARY KEY (id, v))`,
		`add one that is not deferrable`:  `CREATE TABLE t (id int PRIMARY KEY DEFERRABLE, v int)`,
		`is NOT NULL, and t does not`:     `CREATE TABLE t (id int PRIMARY KEY, v int, w int NOT NULL)`,
		`is generated, and that of t`:     `CREATE TABLE t (id int PRIMARY KEY, v int GENERATED ALWAYS AS (0) STORED)`,
		`t is not a table`:                `CREATE TABLE u (id int PRIMARY KEY, v int); CREATE VIEW t AS TABLE u`,
		`does not exist: create it`:       ``,
		`row-level security hides rows`:   source + `; ALTER TABLE t ENABLE ROW LEVEL SECURITY, FORCE ROW LEVEL SECURITY`,
		`the rule r would rewrite`:        source + `; CREATE RULE r AS ON DELETE TO t DO INSTEAD NOTHING; ALTER TABLE t ENABLE ALWAYS RULE r`,
		`not run the statement trigger s`: source + `; CREATE TRIGGER s AFTER UPDATE ON t EXECUTE FUNCTION skip(); ALTER TABLE t ENABLE ALWAYS TRIGGER s`,
	} {
		m := newMirror(t, db, setup{source: source, target: target})
		m.requireFailure(want)
		sink, err := postgres.Sink{}.Open(t.Context(), m.to)
		if err != nil {
			require.Contains(t, strings.ReplaceAll(err.Error(), m.schema+".", ""), want)
			continue
		}
		m.openSource()
		m.sink = sink
		require.ErrorAs(t, m.change(`INSERT INTO t VALUES (1, 1)`), new(rejected), want)
		require.NoError(t, sink.Close())
	}
}

func TestTheTargetsTriggersDoNotFireAgain(t *testing.T) {
	db := server(t, pgtest.Oldest)
	const table, trigger = `CREATE TABLE t (id int PRIMARY KEY, v text, version int);`, `CREATE TRIGGER count BEFORE INSERT OR UPDATE ON t FOR EACH ROW EXECUTE FUNCTION stamp()`
	newMirror(t, db, setup{both: table + trigger}).start().requireEqualAfter(`INSERT INTO t VALUES (1); UPDATE t SET v = 'v'`)

	// This role may not turn triggers off, and the trigger comes while the sink runs.
	m := newMirror(t, db, setup{both: table, role: "app"}).start()
	m.requireEqualAfter(`INSERT INTO t VALUES (1)`)
	m.copied.run(trigger)
	const remedy = "has trigger count, which would not act as under a subscription: run GRANT SET ON PARAMETER session_replication_role TO app"
	require.ErrorContains(t, m.change(trigger+`; UPDATE t SET v = 'v'`), remedy)
	m.requireFailure(remedy)
	_, err := postgres.Sink{}.Open(t.Context(), m.to)
	require.ErrorContains(t, err, remedy)
	m.copied.admin(`GRANT SET ON PARAMETER session_replication_role TO app`)
	m.requireEqualAfter(`SELECT`)
}

func TestAChangeThatATriggerSkipsIsRejected(t *testing.T) {
	db := server(t, pgtest.Oldest)
	for change, op := range map[string]string{`INSERT INTO t VALUES (3)`: "INSERT", `UPDATE t SET v = 1`: "UPDATE", `DELETE FROM t`: "DELETE", `TRUNCATE t`: "DELETE"} {
		m := newMirror(t, db, setup{both: `CREATE TABLE t (id int PRIMARY KEY, v int)`}).start()
		m.requireEqualAfter(`INSERT INTO t VALUES (1), (2)`)
		m.copied.run(`DELETE FROM t WHERE id = 2;
			CREATE TRIGGER skip BEFORE ` + op + ` ON t FOR EACH ROW EXECUTE FUNCTION skip(); ALTER TABLE t ENABLE ALWAYS TRIGGER skip`)
		m.requireEqualAfter(`DELETE FROM t WHERE id = 2`) // an absent row is no error
		require.ErrorContains(t, m.change(change), "from its effect", change)
	}
}
