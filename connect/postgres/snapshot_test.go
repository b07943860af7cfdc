package postgres

import (
	"fmt"
	"slices"
	"strings"
	"testing"

	"github.com/jackc/pglogrepl"
	"github.com/stretchr/testify/require"

	"penstock/connect/internal/pgtest"
	"penstock/connect/internal/suite"
	"penstock/connect/internal/systems"
	"penstock/plugin"
)

func withSnapshot(publication string) suite.Map {
	return suite.Map{"publication": publication, "slot": publication + "_snapshot", "snapshot": true, "heartbeat": "100ms"}
}

func (h *host) finishSnapshot() {
	h.t.Helper()
	h.runUntil(h.snapshotEnded)
}

func (h *host) snapshotEnded() bool { return strings.Contains(string(h.checkpoint), `"finished":true`) }

// contents returns all of each event that does not depend on the way it came, in a fixed order.
func (h *host) contents() (all []string) {
	for _, e := range h.events {
		all = append(all, fmt.Sprintf("%s %s %s %s %s", e.Subject, e.Extension(oidExtension), e.Extension("partitionkey"), e.Extension(keyExtension), e.Data))
	}
	slices.Sort(all)
	return all
}

const (
	oddTables = `CREATE DOMAIN cents AS bigint; CREATE TYPE mood AS ENUM ('b', 'a'); CREATE TYPE pair AS (x int, y text);
		CREATE TABLE types (id int PRIMARY KEY, gone int, price cents, ok bool, f float8, at timestamptz, span interval, raw bytea,
			doc jsonb, list int[], empty text, nothing text, twice int GENERATED ALWAYS AS (id * 2) STORED);
		ALTER TABLE types DROP gone;
		CREATE TABLE "Odd é" ("b é" text, a char(3), m mood, p pair, c cents, v int, PRIMARY KEY (m, "b é", a, p, c) INCLUDE (v));
		CREATE TABLE narrow (id int PRIMARY KEY, shown text, secret text);
		CREATE TABLE parent (id int PRIMARY KEY); CREATE TABLE child (more text, PRIMARY KEY (id)) INHERITS (parent);
		CREATE TABLE parts (id int PRIMARY KEY, v text) PARTITION BY HASH (id);
		CREATE TABLE part0 PARTITION OF parts FOR VALUES WITH (MODULUS 2, REMAINDER 0);
		CREATE TABLE part1 (v text, id int NOT NULL); ALTER TABLE parts ATTACH PARTITION part1 FOR VALUES WITH (MODULUS 2, REMAINDER 1);
		CREATE TABLE whole (a int, b int, PRIMARY KEY (b, a)); ALTER TABLE whole REPLICA IDENTITY FULL;
		CREATE TABLE indexed (id int, code text NOT NULL UNIQUE); ALTER TABLE indexed REPLICA IDENTITY USING INDEX indexed_code_key;
		CREATE SCHEMA extensions; CREATE EXTENSION citext SCHEMA extensions; CREATE TABLE names (name extensions.citext PRIMARY KEY);
		CREATE TABLE empty (id int PRIMARY KEY);
		CREATE PUBLICATION leaves FOR TABLE types, "Odd é", narrow (id, shown) WHERE (id > 90), parent, parts, whole, indexed, names, empty;
		CREATE PUBLICATION root FOR TABLE parts WHERE (id < 50), types, ONLY parent WITH (publish_via_partition_root);`
	oddRows = `INSERT INTO types VALUES (1, 1500, false, 0.1::float8 + 0.2, '2026-03-04 05:06:07+02', '1 day', '\x00ff', '{"a": null}', '{1}', '', NULL);
		INSERT INTO "Odd é" SELECT 'é' || n % 7, (n % 11)::text, (enum_range(NULL::mood))[1 + n % 2], (n, 'y')::pair, n, n FROM generate_series(1, 100) n;
		INSERT INTO names SELECT chr(n + 32 * (n % 2)) FROM generate_series(65, 90) n UNION ALL VALUES ('a1');
		INSERT INTO narrow SELECT generate_series(1, 100), 'shown', 'secret';
		INSERT INTO parent VALUES (1); INSERT INTO child VALUES (1, 'more');
		INSERT INTO parts SELECT generate_series(1, 100), 'v'; INSERT INTO whole VALUES (1, 2); INSERT INTO indexed VALUES (1, 'a');`
)

func TestSnapshotHasTheRowsThatTheStreamWouldHaveSent(t *testing.T) {
	onEachVersion(t, func(t *testing.T, db *pgtest.Server) {
		const use = "\\c latin\nSET ROLE app; SET client_encoding = 'UTF8';"
		db.SQL(`RESET ROLE; CREATE DATABASE latin OWNER app TEMPLATE template0 ENCODING 'LATIN1';
			ALTER ROLE app SET DateStyle = 'German'; ALTER ROLE app SET TimeZone = 'Asia/Tokyo'; ALTER ROLE app SET extra_float_digits = 0;`)
		db.SQL(use + oddTables)
		if db.Version >= 18 {
			db.SQL(use + `ALTER PUBLICATION root SET (publish_generated_columns = stored)`)
		}
		url := suite.Map{"url": "postgres://app@" + db.Addr + "/latin"}
		streams := map[string]*host{}
		for _, name := range []string{"leaves", "root"} {
			streams[name] = newHost(t, db, url.With(suite.Map{"publication": name, "slot": name}))
		}
		db.SQL(use + oddRows)
		for name, rows := range map[string]int{"leaves": 242, "root": 51} {
			streams[name].take(rows)
			h := newHost(t, db, url.With(withSnapshot(name)))
			h.finishSnapshot()
			require.Equal(t, streams[name].contents(), h.contents())
			require.Equal(t, "postgres.snapshot", h.events[0].Type)
		}
	})
}

func TestSnapshotRejectsTablesThatItCannotReadInFull(t *testing.T) {
	systems.Only(t)
	t.Parallel()
	db := pgtest.New(t)
	config := pgtest.Config(db.Addr).With(withSnapshot("p"))
	for want, harm := range map[string]string{
		"needs a key":             `ALTER TABLE t DROP CONSTRAINT t_pkey, REPLICA IDENTITY FULL`,
		"publish all its columns": `DROP PUBLICATION p; CREATE PUBLICATION p FOR TABLE t (v) WITH (publish = 'insert')`,
		"GRANT SELECT ON":         `REVOKE SELECT ON t FROM app`,
		"BYPASSRLS":               `ALTER TABLE t ENABLE ROW LEVEL SECURITY, FORCE ROW LEVEL SECURITY`,
	} {
		db.SQL(`DROP PUBLICATION IF EXISTS p; DROP TABLE IF EXISTS t; CREATE TABLE t (n int PRIMARY KEY, v text); CREATE PUBLICATION p FOR TABLE t;` + harm)
		require.Contains(t, suite.Problems(t, Source{}, config), want)
		require.ErrorContains(t, (&host{t: t, instance: suite.Instance(t, config)}).open(), want)
	}
	require.Empty(t, db.SQL(`TABLE pg_replication_slots`))

	h := copyOf(t, db, "later", 100)
	h.readChunk()
	db.SQL(`ALTER TABLE later ENABLE ROW LEVEL SECURITY, FORCE ROW LEVEL SECURITY`)
	h.requireFailure("BYPASSRLS")
}

// copier applies the events of a source with a snapshot to the table of the same name in the schema copy.
type copier struct {
	*host
	db      *pgtest.Server
	table   string
	sink    plugin.Sink
	applied int
}

// copyOf makes a table whose keys are 10, 20 and so on. The column big is in TOAST storage.
func copyOf(t *testing.T, db *pgtest.Server, table string, rows int) *copier {
	db.SQL(fmt.Sprintf(`CREATE TABLE %[1]s (n int PRIMARY KEY, code int UNIQUE, big text); ALTER TABLE %[1]s ALTER big SET STORAGE EXTERNAL;
		INSERT INTO %[1]s SELECT 10 * i, i, repeat(md5(i::text), 100) FROM generate_series(1, %d) i; CREATE PUBLICATION %[1]s FOR TABLE %[1]s;
		CREATE SCHEMA IF NOT EXISTS copy; CREATE TABLE copy.%[1]s (LIKE %[1]s INCLUDING ALL)`, table, rows))
	return &copier{
		host:  newHost(t, db, withSnapshot(table)),
		db:    db,
		table: table,
		sink:  openSink(t, db, 1, suite.Map{"apply": suite.Map{"public." + table: "copy." + table}}),
	}
}

// readChunk reads a chunk, and does not send it yet.
func (c *copier) readChunk() *chunk {
	s := c.source.(*replication).stream.snapshot
	suite.Eventually(c.t, "a chunk", func() error {
		if require.NoError(c.t, s.fetch(c.t.Context())); s.chunk == nil {
			return errBlocked
		}
		return nil
	})
	return s.chunk
}

// overtake runs a script between the read of the first chunk, which has the keys up to 160, and its place in the stream.
func (c *copier) overtake(script string) {
	chunk := c.readChunk()
	c.db.SQL(script)
	chunk.place = c.endOfWAL()
}

func (c *copier) endOfWAL() uint64 {
	end, err := pglogrepl.ParseLSN(c.db.SQL(`SELECT pg_current_wal_flush_lsn()`))
	require.NoError(c.t, err)
	return uint64(end)
}

// requireEqual requires that the sink takes every event, and that the tables are equal in the end.
func (c *copier) requireEqual() {
	c.t.Helper()
	c.finishSnapshot()
	c.catchUp(c.db, c.table+"_snapshot")
	batch := &plugin.SinkBatch{Ordered: true}
	for ; c.applied < len(c.events); c.applied++ {
		batch.Deliveries = append(batch.Deliveries, &plugin.Delivery{Seq: uint64(c.applied + 1), Event: c.events[c.applied]})
	}
	require.Empty(c.t, strings.TrimSpace(strings.ReplaceAll(suite.Deliver(c.t, c.sink, batch), "delivered", "")))
	const rows = `SELECT n, code, md5(big) FROM %s ORDER BY n`
	require.Equal(c.t, c.db.SQL(fmt.Sprintf(rows, c.table)), c.db.SQL(fmt.Sprintf(rows, "copy."+c.table)))
}

func TestCopyIsExactWhateverOvertakesAChunk(t *testing.T) {
	systems.Only(t)
	t.Parallel()
	db := pgtest.NewOfVersion(t, pgtest.Newest)
	for name, script := range map[string]string{
		"deleted":      `DELETE FROM @ WHERE n IN (20, 500)`,
		"replaced":     `UPDATE @ SET big = 'small' WHERE n IN (20, 500)`,
		"partial":      `UPDATE @ SET code = -code WHERE n IN (20, 500); UPDATE @ SET code = code * 2 WHERE n = 20`,
		"moved_back":   `UPDATE @ SET n = 5 WHERE n = 500; UPDATE @ SET n = 6 WHERE n = 5; UPDATE @ SET n = 7, big = '' WHERE n = 600`,
		"moved_on":     `UPDATE @ SET n = 505 WHERE n = 20; UPDATE @ SET n = 20 WHERE n = 30`,
		"all_moved":    `UPDATE @ SET n = -n WHERE n > 160`,
		"unique_taken": `UPDATE @ SET code = 0 WHERE n = 20; INSERT INTO @ VALUES (5, 2, '')`,
		"truncated":    `TRUNCATE @; INSERT INTO @ VALUES (20, 1, '')`,
		"rewritten":    `ALTER TABLE @ ALTER n TYPE bigint; UPDATE @ SET n = 5 WHERE n = 500`,
		"other_index":  `ALTER TABLE @ REPLICA IDENTITY FULL; REINDEX TABLE CONCURRENTLY @; DELETE FROM @ WHERE n = 20`,
	} {
		t.Run(name, func(t *testing.T) {
			rows := 100
			if name == "all_moved" { // more keys than a checkpoint can hold
				rows = 1500
			}
			c := copyOf(t, db.For(t), name, rows)
			c.overtake(strings.ReplaceAll(script, "@", name))
			c.runUntil(func() bool { return slices.ContainsFunc(c.events, fromSnapshot) || c.snapshotEnded() })
			c.read() // never committed
			c.restart()
			c.requireEqual()
		})
	}
}

func fromSnapshot(e *plugin.Event) bool { return e.Type == "postgres.snapshot" }

func TestSnapshotWaitsForACommitThatIsInTheStreamButNotVisible(t *testing.T) {
	systems.Only(t)
	t.Parallel()
	db := pgtest.New(t)
	c := copyOf(t, db, "t", 100)
	db.SQL(`RESET ROLE; ALTER SYSTEM SET synchronous_standby_names = 'absent'; SELECT pg_reload_conf()`)
	db.WaitFor(`SELECT current_setting('synchronous_standby_names') <> '' FROM pg_sleep(0.2)`)
	chunk := c.readChunk()
	deleted := make(chan error, 1)
	go func() { deleted <- execute(db, `DELETE FROM t WHERE n = 500`) }()
	db.WaitFor(`RESET ROLE; SELECT count(*) = 1 FROM pg_stat_activity WHERE wait_event = 'SyncRep'`)
	chunk.place = c.endOfWAL()
	c.runUntil(func() bool { return len(c.events) > firstChunkRows })
	c.restart()
	for range 8 {
		require.NoError(t, c.try())
	}
	db.SQL(`RESET ROLE; ALTER SYSTEM RESET synchronous_standby_names; SELECT pg_reload_conf()`)
	require.NoError(t, <-deleted)
	c.requireEqual()
}

func TestSnapshotResumesAtItsRowAndBeginsAgainAfterASkip(t *testing.T) {
	systems.Only(t)
	t.Parallel()
	db := pgtest.New(t)
	db.SQL(`CREATE TABLE t (n int PRIMARY KEY, v text); CREATE PUBLICATION p FOR TABLE t;
		INSERT INTO t SELECT n, repeat('x', CASE WHEN n = 2000 THEN 5000000 ELSE 1 END) FROM generate_series(1, 3000) n`)
	h := newHost(t, db, withSnapshot("p"))
	for h.take(1); len(h.events) < 1500; h.take(len(h.events) + 600) {
		h.read() // never committed
		h.restart()
	}
	h.finishSnapshot()
	require.Len(t, h.events, 3001, "each row comes once, and the huge one in two parts")
	require.Regexp(t, `^snapshot-\d{19}-2000#2$`, h.events[2000].Id, "the start is in nanoseconds, because sources start together")

	h.pause(db, "p_snapshot")
	db.SQL(`DELETE FROM t WHERE n > 2; SELECT pg_drop_replication_slot('p_snapshot')`)
	h.events = h.events[:2]
	h.requireGap("does not exist")
	h.skipGap()
	h.finishSnapshot()
	h.requireNumbers("1 2 1 2")
}

// A publication may be renamed and renamed back, as long as none of its tables changes in between.
func TestSnapshotWaitsWhileItsPublicationIsMissing(t *testing.T) {
	onEachVersion(t, func(t *testing.T, db *pgtest.Server) {
		const rows = 100
		db.SQL(fmt.Sprintf(`CREATE TABLE first AS SELECT generate_series(1, %d) AS n; ALTER TABLE first ADD PRIMARY KEY (n);
			CREATE TABLE second (n int PRIMARY KEY); INSERT INTO second VALUES (0)`, rows-1))

		for name, meanwhile := range map[string]string{
			"missing": ``,
			"smaller": `CREATE PUBLICATION smaller FOR TABLE second`,
		} {
			t.Run(name, func(t *testing.T) {
				db := db.For(t)
				db.SQL(`CREATE PUBLICATION ` + name + ` FOR TABLE first, second`)
				h := newHost(t, db, withSnapshot(name).With(suite.Map{"heartbeat": "1h"}))
				h.take(1)

				db.SQL(fmt.Sprintf(`ALTER PUBLICATION %[1]s RENAME TO %[1]s_away; %s`, name, meanwhile))
				require.NoError(t, h.source.(*replication).stream.snapshot.fetch(t.Context()))
				db.SQL(fmt.Sprintf(`DROP PUBLICATION IF EXISTS %[1]s; ALTER PUBLICATION %[1]s_away RENAME TO %[1]s`, name))

				// With this heartbeat, only a record brings the next checkpoint, so look at the snapshot itself.
				h.runUntil(func() bool { return !h.source.(*replication).stream.snapshot.active() })
				require.Equal(t, rows, len(h.events))
			})
		}

		// The wait ends at a gap if the publication does not return.
		db.SQL(`CREATE PUBLICATION gone FOR TABLE first`)
		h := newHost(t, db, withSnapshot("gone"))
		h.take(1)
		db.SQL(`ALTER PUBLICATION gone RENAME TO gone_away`)
		h.requireGap("publication gone does not exist")

		db.SQL(`ALTER PUBLICATION gone_away RENAME TO gone`)
		h.restart()
		h.finishSnapshot()
		require.Equal(t, rows-1, len(h.events))
	})
}

func TestTurningTheSnapshotOffAndOnSendsATableThatWasAddedLater(t *testing.T) {
	systems.Only(t)
	t.Parallel()
	db := pgtest.New(t)
	db.SQL(`CREATE TABLE t (n int PRIMARY KEY); CREATE TABLE u (LIKE t INCLUDING ALL); INSERT INTO u VALUES (1); CREATE PUBLICATION p FOR TABLE t`)
	h := newHost(t, db, withSnapshot("p"))
	h.finishSnapshot()
	db.SQL(`ALTER PUBLICATION p ADD TABLE u`)
	turn := func(on bool) {
		h.instance = suite.Instance(t, pgtest.Config(db.Addr).With(withSnapshot("p")).With(suite.Map{"snapshot": on}))
		h.restart()
	}
	turn(false)
	h.runUntil(func() bool { return !h.snapshotEnded() })
	require.Empty(t, h.events)
	turn(true)
	h.finishSnapshot()
	require.Len(t, h.events, 1)
	require.Equal(t, "public.u", h.events[0].Subject)
}

// The node reports a source as running after its first Read, and the operator then turns the snapshot on again.
func TestTheFirstReadForgetsASnapshotThatWasTurnedOffEvenWhileTheServerResends(t *testing.T) {
	systems.Only(t)
	t.Parallel()
	db := pgtest.New(t)
	db.SQL(`CREATE TABLE t (n int PRIMARY KEY); CREATE PUBLICATION p FOR TABLE t`)
	h := newHost(t, db, withSnapshot("p"))
	h.finishSnapshot()

	// Stop within a transaction, which the server has to send again from its start.
	const rows = 20_000
	db.SQL(fmt.Sprintf(`INSERT INTO t SELECT generate_series(1, %d)`, rows))
	h.take(rows / 2)
	h.instance = suite.Instance(t, pgtest.Config(db.Addr).With(withSnapshot("p")).With(suite.Map{"snapshot": false}))
	h.restart()

	first, err := h.source.Read(t.Context(), &plugin.ReadRequest{MaxRecords: 1000, MaxBytes: 1 << 20, MaxWaitMs: 1})
	require.NoError(t, err)
	require.NotNil(t, first)
	h.commit(first)
	require.False(t, h.snapshotEnded())

	h.take(rows)
	require.Len(t, h.events, rows)
}

func TestARowOfAChunkIsNotTakenForOneWithAKeyThatIsGone(t *testing.T) {
	systems.Only(t)
	t.Parallel()
	c := copyOf(t, pgtest.New(t), "t", 3)
	c.overtake(`ALTER TABLE t DROP CONSTRAINT t_pkey, REPLICA IDENTITY FULL; INSERT INTO t VALUES (20, 0, '')`)
	c.requireFailure("needs a key")
}
