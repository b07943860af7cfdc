package exactness

import (
	"fmt"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"

	"penstock/connect/internal/pgtest"
	"penstock/connect/internal/suite"
	"penstock/connect/postgres"
	"penstock/plugin"
)

// records returns the records of some changes to a new table t, without the beat.
func records(t *testing.T, db *pgtest.Server, database, create, changes string) []*plugin.Record {
	s := connect(t, db, database)
	s.run(createBeat + create + `; CREATE PUBLICATION ` + database + ` FOR TABLE beat, t`)
	p := newPipe(t, login(db.Addr, "app", database), database, suite.Map{}, nil)
	p.openSource()
	s.run(changes + `; INSERT INTO beat DEFAULT VALUES`)
	all, err := p.readUntil(isBeat)
	require.NoError(t, err)
	return all[:len(all)-1]
}

func TestAChangeWithoutAFormInUTF8IsPoisonAndLaterOnesArrive(t *testing.T) {
	db := server(t, pgtest.Oldest)
	for encoding, c := range map[string]struct{ bad, good string }{
		"sql_ascii": {"\xe9", "é"}, "win1252": {"\x81", "é€"}, "euc_jp": {"\xf5\xa1", "日ｱé"},
	} {
		t.Run(encoding, func(t *testing.T) {
			connect(t, db, "app").admin(fmt.Sprintf(`CREATE DATABASE %s OWNER app ENCODING '%[1]s' TEMPLATE template0`, encoding))
			got := records(t, db, encoding, `CREATE TABLE t ("é" text PRIMARY KEY); ALTER TABLE t REPLICA IDENTITY FULL`,
				fmt.Sprintf(`INSERT INTO t VALUES (convert_from('\x%x', '%s')), ('%s')`, c.bad, encoding, c.good))
			require.Len(t, got, 2)
			require.Contains(t, got[0].Poison, "UTF-8")
			require.Contains(t, string(got[0].Event.Data), `:"`+c.bad+`"}`)
			require.Empty(t, got[1].Poison)
			require.Equal(t, `{"op":"insert","table":"public.t","after":{"é":"`+c.good+`"}}`, string(got[1].Event.Data))
			require.Equal(t, `["é"]`, got[1].Event.Extension("keycolumns"))
		})
	}
}

func TestDomainsKeepTheJSONTypeOfTheirBase(t *testing.T) {
	got := records(t, server(t, pgtest.Oldest), "app",
		createTypes+`CREATE TYPE public.int8 AS ENUM ('1'); CREATE TABLE t (a price, b flag, c code, d public.int8, e information_schema.cardinal_number)`,
		`INSERT INTO t VALUES (1500, false, '7', '1', 2); DROP DOMAIN price CASCADE`)
	require.Contains(t, string(got[0].Event.Data), `{"a":1500,"b":false,"c":"7","d":"1","e":2}`)
}

func TestAChangeEscapesOnlyWhatJSONRequires(t *testing.T) {
	const plain = "<td>&\u2028\u2029\x7f/</td>"
	got := records(t, server(t, pgtest.Oldest), "app", `CREATE TABLE t (v text)`, `INSERT INTO t VALUES ('`+plain+"\"\\\n\x01')")
	require.Equal(t, `{"op":"insert","table":"public.t","after":{"v":"`+plain+`\"\\\n\u0001"}}`, string(got[0].Event.Data))
}

func TestTheCheckNamesAnEmptyPublicationAndAMissingSnapshot(t *testing.T) {
	db := server(t, pgtest.Oldest)
	m := newMirror(t, db, setup{both: `CREATE TABLE t (id int PRIMARY KEY)`})
	_, warnings := m.check()
	require.Contains(t, warnings, "does not send the rows that exist")
	m.from.Config = suite.JSON(t, login(db.Addr, "app", "app").With(suite.Map{"publication": m.schema, "slot": "s", "snapshot": true}))
	failures, warnings := m.check()
	require.Empty(t, failures+warnings)
	m.original.run(`ALTER PUBLICATION ` + m.schema + ` DROP TABLE t, beat`)
	m.requireFailure("has no tables")
}

// The server is the judge: the check must fail exactly if it rejects the application's update.
func TestTheCheckNamesEachTableWhoseUpdatesThePublicationBreaks(t *testing.T) {
	for _, version := range []int{pgtest.Oldest, pgtest.Newest} {
		t.Run(fmt.Sprint(version), func(t *testing.T) {
			db := server(t, version)
			s := connect(t, db, "app")
			const columns, full = `CREATE TABLE t (gone int, id int, v int, PRIMARY KEY (id) INCLUDE (v)`, `ALTER TABLE t REPLICA IDENTITY FULL`
			for _, create := range []string{
				columns + `); ALTER TABLE t DROP gone`, columns + `);` + full, columns + ` DEFERRABLE)`, columns + `); ALTER TABLE t REPLICA IDENTITY NOTHING`,
				columns + `, g int GENERATED ALWAYS AS (v) STORED);` + full,
				columns + `) PARTITION BY RANGE (id); CREATE TABLE t1 (v int, id int NOT NULL, gone int); ALTER TABLE t ATTACH PARTITION t1 DEFAULT`,
				columns + `) PARTITION BY RANGE (id); CREATE TABLE t1 PARTITION OF t DEFAULT; ALTER TABLE t1 REPLICA IDENTITY FULL`,
				columns + `) PARTITION BY RANGE (id); CREATE TABLE t1 PARTITION OF t DEFAULT; ALTER TABLE t1 REPLICA IDENTITY NOTHING`,
			} {
				for _, publish := range []string{``, `WHERE (v > 0)`, `(id, v) WHERE (id > 0)`, `(v)`, `(id)`} {
					s.run(`DROP PUBLICATION IF EXISTS p; DROP TABLE IF EXISTS t;` + create + `; INSERT INTO t (id) VALUES (1);
						CREATE PUBLICATION p FOR TABLE t ` + publish + ` WITH (publish_via_partition_root)`)
					_, err := s.try(`UPDATE t SET v = 1`)
					problems := suite.Problems(t, postgres.Source{}, login(db.Addr, "app", "app").With(suite.Map{"publication": "p", "slot": "s"}))
					require.Equal(t, err != nil, strings.Contains(problems, "UPDATE and DELETE fail on t"), "%s; %s: %v: %s", create, publish, err, problems)
				}
			}
		})
	}
}
