package exactness

import (
	"encoding/json"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"penstock/connect/internal/pgtest"
	"penstock/connect/internal/suite"
	"penstock/plugin"
)

func (m *mirror) withSnapshot() *mirror {
	var config suite.Map
	require.NoError(m.t, json.Unmarshal(m.from.Config, &config))
	m.from.Config = suite.JSON(m.t, config.With(suite.Map{"snapshot": true, "heartbeat": "50ms"}))
	return m
}

// finishSnapshot applies all events up to the end of the snapshot.
func (m *mirror) finishSnapshot() error {
	for deadline := time.Now().Add(patience); ; {
		require.True(m.t, time.Now().Before(deadline), "the snapshot never ended")
		batch, err := m.source.Read(m.t.Context(), &plugin.ReadRequest{MaxRecords: 1000, MaxBytes: 1 << 20, MaxWaitMs: 50})
		if err != nil {
			return err
		}
		for _, r := range batch.GetRecords() {
			m.seq++
			m.waiting = append(m.waiting, &plugin.Delivery{Seq: m.seq, Event: r.Event})
		}
		if strings.Contains(string(batch.GetCheckpoint()), `"finished":true`) {
			return m.change(`SELECT`)
		}
	}
}

func TestKeysWorkWithTypesOutsideTheSearchPath(t *testing.T) {
	onEachVersion(t, func(t *testing.T, db *pgtest.Server) {
		for _, c := range [][3]string{
			{`CREATE EXTENSION ltree`, `ltree`, `('a.' || n)::ltree`},
			{`CREATE EXTENSION hstore`, `hstore`, `hstore('a', n::text)`},
			{`CREATE TYPE e AS ENUM ('b', 'a'); CREATE DOMAIN d AS e`, `d`, `(enum_range(NULL::e))[1 + n / 30]`},
		} {
			t.Run(c[1], func(t *testing.T) {
				m := newMirror(t, db, setup{
					both:   c[0] + `; CREATE TABLE t (a int, k ` + c[1] + `, n int, PRIMARY KEY (a, k, n));`,
					source: `INSERT INTO t SELECT n % 2, ` + c[2] + `, n FROM generate_series(1, 50) n`,
				}).withSnapshot().start()
				require.NoError(t, m.finishSnapshot())
				m.requireEqualAfter(`UPDATE t SET a = 2 WHERE n < 5; DELETE FROM t WHERE n > 45`)
			})
		}
	})
}

func TestASnapshotIsRejectedWhereARowCannotComeTwice(t *testing.T) {
	db := server(t, pgtest.Oldest)
	m := newMirror(t, db, setup{
		both:    `CREATE TABLE t (id int PRIMARY KEY); ALTER TABLE t REPLICA IDENTITY NOTHING`,
		publish: "t WITH (publish = 'insert')",
	}).withSnapshot()
	m.requireFailure("run ALTER TABLE t REPLICA IDENTITY DEFAULT")
	m.original.run(`ALTER TABLE t REPLICA IDENTITY DEFAULT`)
	m.start().original.run(`INSERT INTO t VALUES (1)`)
	require.NoError(t, m.finishSnapshot())
	m.requireEqualAfter(`SELECT`)

	m = newMirror(t, db, setup{
		both:    `CREATE TABLE t (id int PRIMARY KEY); CREATE TABLE u (LIKE t INCLUDING ALL);`,
		source:  `INSERT INTO u VALUES (1)`,
		publish: "t, u WITH (publish = 'insert, update, delete')",
		apply:   map[string]string{"t": "t", "u": "t"},
	}).withSnapshot()
	m.requireFailure("a snapshot can send a row of u twice")
	m.open()
	require.ErrorContains(t, m.finishSnapshot(), "give each table its own target")
}

func TestAnUpdateWithoutAKnownKeyBringsARowThatTheSnapshotHasNotSent(t *testing.T) {
	m := newMirror(t, server(t, pgtest.Oldest), setup{
		both:   `CREATE TABLE t (id int PRIMARY KEY, v int)` + full,
		source: `INSERT INTO t VALUES (1), (2)`,
	}).withSnapshot().start()
	m.original.run(`UPDATE t SET v = 1; ALTER TABLE t DROP CONSTRAINT t_pkey, ADD PRIMARY KEY (id)`)
	require.NoError(t, m.finishSnapshot())
	m.requireEqualAfter(`SELECT`)
}
